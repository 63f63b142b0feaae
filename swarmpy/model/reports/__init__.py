"""What the swarm reports about itself: events, stats, task counts and the results of API calls."""
