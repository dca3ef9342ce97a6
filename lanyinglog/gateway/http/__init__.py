"""What all routes share: HTTP/1.1 and WebSocket, the request and its parameters, rights, overload and responses."""
