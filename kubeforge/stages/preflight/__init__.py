"""Looks at every machine over SSH before anything is touched: facts (`facts`), judgement (`checks`), stage
(`stage`)."""
