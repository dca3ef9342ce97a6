"""A virtual machine with Debian's kernel and systemd, whose power can be cut."""
