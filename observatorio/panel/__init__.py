"""The web panel and its JSON API, history, error budget, badges, API documentation and Prometheus metrics."""
