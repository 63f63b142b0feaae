from django.db import models


class Order(models.Model):
    reference = models.TextField(primary_key=True)
    confirmed = models.BooleanField(default=False)
