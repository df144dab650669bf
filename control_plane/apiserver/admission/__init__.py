"""Admission control: mutates or rejects an authorized write before it is stored."""
