"""The dashboard's files and its overview of the cluster, and the JavaScript client's files."""
