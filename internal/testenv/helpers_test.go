package testenv

import (
	"net"
	"syscall"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/kafka-marshal/marshal/internal/testenv/memnet"
)

func TestRefusingAddrAcceptsNoConnection(t *testing.T) {
	_, err := net.Dial("tcp", RefusingAddr(t))
	assert.ErrorContains(t, err, "refused")
}

func TestRefusingAddrAcceptsNoConnectionInMemory(t *testing.T) {
	memnet.Simulate(t, func(t *testing.T) {
		_, err := memnet.Of(t).Dial("tcp", RefusingAddr(t))
		assert.ErrorIs(t, err, syscall.ECONNREFUSED)
	})
}
