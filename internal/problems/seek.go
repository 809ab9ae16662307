package problems

import "errors"

// These errors describe a seek that neither succeeded nor failed completely. The marshal command
// uses them to report what happened.
var (
	ErrSeekUnconfirmed = errors.New("not confirmed, but may still take effect")
	ErrSeekUncommitted = errors.New("the seek took effect, but committing the offsets to Kafka failed")
)
