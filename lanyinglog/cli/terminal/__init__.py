"""A command's input and output: the standard streams, tables, JSON lines and units."""
