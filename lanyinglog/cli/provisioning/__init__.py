"""Writes the files that a cluster on several machines needs: settings, systemd units and alert rules."""
