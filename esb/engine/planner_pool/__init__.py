"""Further processes that plan costly messages, so that one bus with one store uses all cores."""
