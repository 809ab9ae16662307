good: https://github.com/kafka-marshal/marshal/blob/main/docs/page.md#scaling
runbook: https://github.com/kafka-marshal/marshal/blob/main/docs/page.md#gone # BROKEN
description: See docs/gone.md. # BROKEN
replicas: 3 # BROKEN: see "Gone" in docs/page.md
