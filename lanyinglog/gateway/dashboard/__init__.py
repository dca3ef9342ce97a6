"""The dashboard's files, its overviews of the cluster and of push, and the JavaScript client's files."""
