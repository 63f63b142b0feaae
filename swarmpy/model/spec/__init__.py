"""What users ask for: the specs of services, containers, images, configs and secrets."""
