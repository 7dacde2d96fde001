"""Code shared by all roles: settings, messages, the store and messaging. It imports no role."""
