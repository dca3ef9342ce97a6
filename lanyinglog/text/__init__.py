"""Text as people type, save and read it: values with units, text files, and escaping for terminals and log lines."""
