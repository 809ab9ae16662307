good: ## See docs/page.md
bad: ## BROKEN README.md#gone
