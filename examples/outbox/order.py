"""Create the tables, and place two orders, of which one is rolled back."""

from shop import Base, engine, place_order
from sqlalchemy.orm import Session

Base.metadata.create_all(engine)

with Session(engine) as session:
    place_order(session, "tea")
    session.commit()

    place_order(session, "pot")
    session.rollback()
