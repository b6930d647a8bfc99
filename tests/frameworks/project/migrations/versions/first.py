import work
from alembic import op

revision = "first"
down_revision = None


def upgrade():
    op.execute("CREATE TABLE migrated AS SELECT 1")
    work.wait_at_gate("migration")
