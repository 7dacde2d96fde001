"""Record the effects of each supported library. `EffectKind` in `record` says which module watches which."""
