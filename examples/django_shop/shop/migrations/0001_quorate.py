import pathlib

from django.db import migrations

# A real project saves the output of `quorate relay sql` beside its migration. This is the same text.
SQL = pathlib.Path(__file__).resolve().parents[4] / "src/relay/install.sql"


class Migration(migrations.Migration):
    operations = (migrations.RunSQL(SQL.read_text()),)
