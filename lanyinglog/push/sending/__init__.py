"""From a send job to its receipts: pacing, the last check of the rules, and what a provider's answer means."""
