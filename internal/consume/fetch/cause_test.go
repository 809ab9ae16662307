package fetch

import (
	"errors"
	"fmt"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/kafka-marshal/marshal/internal/kafka"
	"github.com/kafka-marshal/marshal/internal/kafka/records"
)

func TestPublishedCauseOfAFetchErrorOmitsTextFromOutsideMarshal(t *testing.T) {
	secret := errors.New("secret")
	for want, err := range map[string]error{
		"record batch: malformed":           &records.Error{Err: fmt.Errorf("%w: %w", records.ErrMalformed, secret)},
		"broker error 58":                   &kafka.BrokerError{Code: 58, Message: "secret"},
		"no working connection to broker:1": &kafka.ConnError{Addr: "broker:1", Err: secret},
		"see the owner's log":               secret,
	} {
		assert.Contains(t, PublicCause(err), want)
		assert.NotContains(t, PublicCause(err), "secret")
	}
}
