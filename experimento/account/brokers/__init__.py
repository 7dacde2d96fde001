"""Read-only access to the Redis or RabbitMQ broker of the application under test."""
