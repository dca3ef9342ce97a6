"""HTTP/1.1 as bytes and headers: parsing, responses, origins, entity tags and the WebSocket handshake."""
