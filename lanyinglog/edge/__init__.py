"""The edge: a server without vote or disk, which holds client connections in place of the nodes (docs/edges.md).

- `settings`, `ports`: what it is told, and the sockets that it binds
- `process`: one serving process, which is a node's sessions, gateway and MQTT server on a `remote` log
- `supervisor`, `worker`: several such processes behind shared ports
- `main`: chooses between the two
"""
