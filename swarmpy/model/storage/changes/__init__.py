"""The rules for data that compare two specs, as in a deploy or a rollback. Pure."""
