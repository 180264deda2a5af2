"""From the outcomes of the cuts to the verdict, and to the report for people and programs."""
