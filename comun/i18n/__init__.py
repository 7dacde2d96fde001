"""Translation catalogues and locale-aware number formats."""
