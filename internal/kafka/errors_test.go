package kafka

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"testing"

	"github.com/IBM/sarama"
	"github.com/stretchr/testify/assert"
	"github.com/twmb/franz-go/pkg/kerr"
)

func TestBrokerErrorCodesAreClassifiedAsRetriableStaleOrRefused(t *testing.T) {
	for _, c := range []struct {
		code               int16
		is                 error
		retriable, stale   bool
		refused, forbidden bool
	}{
		{code: 1, is: ErrOutOfRange},
		{code: 2, is: ErrCorrupt, retriable: true, refused: true},
		{code: 3, is: ErrUnknownTopic, retriable: true, stale: true},
		{code: 5, is: ErrNotLeader, retriable: true, stale: true},
		{code: 6, is: ErrNotLeader, retriable: true, stale: true},
		{code: 7, retriable: true},
		{code: 10, is: ErrTooLarge, refused: true},
		{code: 12, is: ErrTooLarge},
		{code: 14, is: ErrCoordinator, retriable: true},
		{code: 15, is: ErrCoordinator, retriable: true},
		{code: 16, is: ErrCoordinator, retriable: true},
		{code: 18, is: ErrTooLarge, refused: true},
		{code: 19, retriable: true, refused: true},
		{code: 20, retriable: true},
		{code: 22, is: ErrUnknownMember},
		{code: 25, is: ErrUnknownMember},
		{code: 29, is: ErrTopicAuthorization, refused: true, forbidden: true},
		{code: 30, is: ErrGroupAuthorization, forbidden: true},
		{code: 31, is: ErrClusterAuthorization, refused: true, forbidden: true},
		{code: 35, is: ErrUnsupportedVersion, refused: true},
		{code: 56, is: ErrNotLeader, retriable: true, stale: true},
		{code: 58, is: ErrAuthentication},
		{code: 74, is: ErrFencedEpoch, retriable: true, stale: true},
		{code: 75, is: ErrUnknownEpoch, retriable: true, stale: true},
		{code: 78, is: ErrNotLeader, retriable: true, stale: true},
		{code: 87, refused: true},
		{code: 100, is: ErrUnknownTopicID, retriable: true, stale: true},
		{code: 103, is: ErrUnknownTopicID, retriable: true, stale: true},
		{code: 9999},
	} {
		err := fmt.Errorf("somewhere: %w", brokerError(c.code, nil))
		assert.ErrorIs(t, err, sarama.KError(c.code))
		if c.is != nil {
			assert.ErrorIs(t, err, c.is, "%d", c.code)
		}
		assert.Equal(t, c.retriable, Retriable(err), "retriable %d", c.code)
		assert.Equal(t, c.stale, StaleMetadata(err), "stale metadata %d", c.code)
		assert.Equal(t, c.forbidden, Unauthorized(err), "unauthorized %d", c.code)
		assert.Equal(t, c.refused, errorClasses[c.code].notWritten, "refused %d", c.code)
	}
	assert.NoError(t, brokerError(0, nil))
}

func TestBrokerErrorIncludesTheBrokersMessage(t *testing.T) {
	text := "the record is 2 MB"
	assert.EqualError(t, brokerError(10, &text),
		"too large for the broker: the record is 2 MB: broker error 10 MESSAGE_TOO_LARGE (Message was too large, server rejected it to avoid allocation error)")
	assert.ErrorContains(t, brokerError(25, nil), "the broker refused a commit from outside the group")
}

func TestClientSideErrorsAreClassifiedAsRetriableStaleOrRefused(t *testing.T) {
	disconnected := &ConnError{Addr: "a:1", Op: "read", Err: io.EOF}
	for err, want := range map[error][2]bool{
		nil:                      {false, false},
		disconnected:             {true, true},
		ErrIncomplete:            {true, false},
		ErrUnknownBroker:         {true, true},
		ErrNotLeader:             {true, true},
		context.DeadlineExceeded: {true, false},
		context.Canceled:         {false, false},
		ErrClosed:                {false, false},
		ErrUnsupportedVersion:    {false, false},
		errors.New("other"):      {false, false},
	} {
		assert.Equal(t, want, [2]bool{Retriable(err), StaleMetadata(err)}, "%v", err)
	}
	assert.False(t, Retriable(fmt.Errorf("%w: %w", ErrClosed, disconnected)))
	assert.False(t, Retriable(&ConnError{Addr: "a:1", Op: opConnect, Err: ErrAuthentication}))
	assert.False(t, Refused(disconnected))
	assert.True(t, Refused(fmt.Errorf("append: %w", refused{disconnected})))
	assert.True(t, Retriable(refused{disconnected}))
}

func TestUnreachableErrorListsOnlyEachAddressAndItsFailure(t *testing.T) {
	refused := &UnreachableError{}
	refused.add("a:1", openError("a:1", "", sarama.ErrSASLAuthenticationFailed))
	assert.Regexp(t, `^cannot connect to a:1: authentication failed: .*SASL Authentication failed$`, refused.Error())
	assert.NotRegexp(t, "reached|answered", refused.Error())
	refused.add("b:1", noResponse(context.DeadlineExceeded))
	refused.Cause = context.DeadlineExceeded
	assert.Regexp(t, `; b:1: no response: context deadline exceeded$`, refused.Error())
	assert.ErrorIs(t, refused, ErrAuthentication)
}

func TestUnreachableErrorKeepsEarlierCauseAfterATimeout(t *testing.T) {
	for _, timeout := range []error{
		noResponse(context.DeadlineExceeded),
		noResponse(context.Canceled),
		&ConnError{Addr: "a:1", Op: "write at", Err: &net.OpError{Op: "write", Err: os.ErrDeadlineExceeded}},
		&ConnError{Addr: "a:1", Op: "read at", Err: &net.OpError{Op: "read", Err: net.ErrClosed}},
	} {
		tried := &UnreachableError{}
		tried.add("a:1", timeout)
		assert.True(t, outOfTime(tried), "a timeout must be kept if there is no other cause")
		tried.add("a:1", openError("a:1", hintDisconnected, io.EOF))
		tried.add("a:1", timeout)
		assert.ErrorContains(t, tried, hintDisconnected)
		tried.add("a:1", openError("a:1", "", sarama.ErrSASLAuthenticationFailed))
		assert.NotContains(t, tried.Error(), hintDisconnected, "the newest reason counts")
	}
}

func TestEveryBrokerErrorHasItsName(t *testing.T) {
	for code := int16(-1); code < 200; code++ {
		e, known := &BrokerError{Code: code}, kerr.TypedErrorForCode(code)
		switch {
		case code == 0:
		case known.Code == code:
			assert.Equal(t, known.Message, e.Name())
			assert.Contains(t, e.Error(), fmt.Sprintf("broker error %d %s (", code, known.Message))
		default:
			assert.Contains(t, e.Error(), fmt.Sprintf("broker error %d (not a known code)", code))
		}
	}
}
