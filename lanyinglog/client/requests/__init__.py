"""Requests that get one reply: `calls` retries them, `operations` picks the logs, `pipelined_reads` merges reads."""
