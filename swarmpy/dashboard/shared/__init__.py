"""The dashboard for a team: a service on a route, in which each user acts with a token of their own."""
