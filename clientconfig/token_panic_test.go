package clientconfig

import (
	"context"
	"testing"

	"github.com/stretchr/testify/assert"
)

func TestPanicInAnOAuthTokenRefreshBecomesAnError(t *testing.T) {
	cache := &tokenCache{source: func(context.Context) (token, error) { panic(secret) }}
	_, err := cache.Token()
	assert.EqualError(t, err, "the token request ended in a panic of type string")
}
