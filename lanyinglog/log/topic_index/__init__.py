"""The topic index: for each topic, where its messages are in the log (docs/internals/topic-index.md)."""
