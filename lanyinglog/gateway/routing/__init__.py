"""What all routes share: the request and its context, the route table's entries, parameters, and who may call."""
