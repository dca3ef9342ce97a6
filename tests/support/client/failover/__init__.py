"""The cases of ``client/test_failover_table.py``: a real client, and models of its network and its cluster."""
