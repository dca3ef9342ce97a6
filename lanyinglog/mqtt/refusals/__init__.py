"""Why MQTT clients were refused lately, and what an administrator can do about it."""
