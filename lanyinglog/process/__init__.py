"""What a node, an edge and a pusher share as processes: settings, ports, log output, signals and child processes."""
