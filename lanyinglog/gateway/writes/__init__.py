"""The routes that publish, and the node's own client, through which the gateway and MQTT store batches."""
