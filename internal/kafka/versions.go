package kafka

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"sync"

	"github.com/twmb/franz-go/pkg/kmsg"
)

// versions is the range of versions in which a broker accepts a request.
type versions struct{ min, max int16 }

// missingRequestError is the ErrUnsupportedVersion of a broker that has no version of a request.
type missingRequestError struct{}

func (missingRequestError) Error() string { return "the request is not supported by the broker" }
func (missingRequestError) Unwrap() error { return ErrUnsupportedVersion }

// overheardVersions holds the response to the ApiVersions request with which sarama opens a connection.
// sarama does not reveal it, and asking again would cost a round trip.
type overheardVersions struct {
	mu      sync.Mutex
	due     bool  // the latest request was ApiVersions
	version int16 // of the latest ApiVersions request
	frame   []byte
}

// wrote observes a request. sarama writes each one whole.
func (o *overheardVersions) wrote(frame []byte) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.due = len(frame) >= 8 && kmsg.Key(binary.BigEndian.Uint16(frame[4:])) == kmsg.ApiVersions; o.due {
		o.version, o.frame = int16(binary.BigEndian.Uint16(frame[6:])), nil
	}
}

// read observes the next bytes of a response.
func (o *overheardVersions) read(b []byte) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.due {
		o.frame = append(o.frame, b...)
	}
}

// take returns the response, or nil unless it was a complete success.
func (o *overheardVersions) take() *kmsg.ApiVersionsResponse {
	o.mu.Lock()
	defer o.mu.Unlock()
	frame, r := o.frame, &kmsg.ApiVersionsResponse{Version: o.version}
	o.due, o.frame = false, nil
	if len(frame) < 8 || decodeBody(frame[8:], r) != nil || r.ErrorCode != 0 || len(r.ApiKeys) == 0 {
		return nil
	}
	return r
}

// learnVersions takes the broker's versions from r. If that is nil, it asks for them with ApiVersions v0,
// which every broker accepts.
func (n *conn) learnVersions(ctx context.Context, r *kmsg.ApiVersionsResponse) error {
	n.versions = map[int16]versions{int16(kmsg.ApiVersions): {}}
	if r != nil {
		n.corr++ // it counts as the connection's first request
		n.noteResponse(r)
	} else {
		resp, err := n.exchange(ctx, &request{msg: kmsg.NewPtrApiVersionsRequest()}, n.readTimeout)
		if c, ok := errors.AsType[*ConnError](err); ok {
			return c.Err // the caller names the address
		}
		if err != nil {
			return err
		}
		r = resp.(*kmsg.ApiVersionsResponse)
	}
	if err := brokerError(r.ErrorCode, nil); err != nil {
		return err
	}
	if len(r.ApiKeys) == 0 {
		return fmt.Errorf("ApiVersions: %w", ErrIncomplete)
	}
	for _, k := range r.ApiKeys {
		if k.MaxVersion >= 0 { // some implementations list the requests that they lack, with version -1
			n.versions[k.ApiKey] = versions{k.MinVersion, k.MaxVersion}
		}
	}
	return checkMinimumVersion(n.versions)
}

// checkMinimumVersion rejects brokers older than Kafka 2.4, which introduced Metadata v9 and
// ApiVersions v3. Either is enough, because other implementations adopt versions in their own order.
func checkMinimumVersion(supported map[int16]versions) error {
	metadata, isBroker := supported[int16(kmsg.Metadata)]
	switch {
	case !isBroker:
		return fmt.Errorf("%w: it serves no metadata; use a broker's listener, not a controller's", ErrUnsupportedVersion)
	case metadata.max < 9 && supported[int16(kmsg.ApiVersions)].max < 3:
		return fmt.Errorf("%w: Kafka 2.4 or later is required, but the broker only supports Metadata up to v%d",
			ErrUnsupportedVersion, metadata.max)
	}
	return nil
}

// pick sets the newest version in lo..hi that the broker supports.
func (n *conn) pick(req kmsg.Request, lo, hi int16) error {
	v, ok := n.versions[req.Key()]
	if !ok {
		return fmt.Errorf("%s at %s: %w", kmsg.NameForKey(req.Key()), n.addr, missingRequestError{})
	}
	if hi = min(hi, v.max); hi < max(lo, v.min) {
		return fmt.Errorf("%s at %s: %w (it supports v%d to v%d)", kmsg.NameForKey(req.Key()), n.addr, ErrUnsupportedVersion, v.min, v.max)
	}
	req.SetVersion(hi)
	return nil
}
