"""The routes under ``/v1/push/``. Most call `client.push`, but a notification is stored like any other batch."""
