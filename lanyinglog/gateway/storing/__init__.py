"""How the web port stores a batch, and lets later reads include it. It knows nothing of HTTP."""
