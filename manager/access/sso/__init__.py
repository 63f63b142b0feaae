"""Single sign-on: verifying the tokens of OpenID Connect issuers, and turning them into sessions."""
