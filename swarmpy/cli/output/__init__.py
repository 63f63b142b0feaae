"""CLI output: lists, tables, `--format` templates, filters, logs and progress."""
