"""Scripts that repeat what the crash test has found in other people's programs. Each also has a repair that makes it pass."""
