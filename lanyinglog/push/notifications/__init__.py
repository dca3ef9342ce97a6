"""From a notification to its send jobs: each user's rows, the planner, the rules and the limiter."""
