"""Issues, which say what is wrong now, and the receivers that get them as alerts."""
