"""The OpenAPI document of the web port, generated from its routes."""
