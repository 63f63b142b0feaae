from django.db import migrations, models


class Migration(migrations.Migration):
    initial = True
    operations = (
        migrations.CreateModel(
            name="Order",
            fields=[
                ("reference", models.TextField(primary_key=True, serialize=False)),
                ("confirmed", models.BooleanField(default=False)),
            ],
        ),
    )
