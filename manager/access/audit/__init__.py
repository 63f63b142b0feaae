"""The audit log: building records, storing them within a size limit, and serving them."""
