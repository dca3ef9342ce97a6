"""The suite that runs each scenario of docs/reference/clients.md against each client."""
