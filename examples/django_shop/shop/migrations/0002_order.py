from django.db import migrations, models


class Migration(migrations.Migration):
    dependencies = (("shop", "0001_quorate"),)
    operations = (
        migrations.CreateModel(
            name="Order",
            fields=[
                ("id", models.BigAutoField(auto_created=True, primary_key=True, serialize=False, verbose_name="ID")),
                ("customer", models.TextField(db_index=True)),
                ("item", models.TextField()),
                ("is_shipped", models.BooleanField(default=False)),
            ],
        ),
    )
