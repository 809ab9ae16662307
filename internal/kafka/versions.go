package kafka

import (
	"context"
	"errors"
	"fmt"

	"github.com/twmb/franz-go/pkg/kmsg"
)

// versions is the range of versions in which a broker accepts a request.
type versions struct{ min, max int16 }

// missingRequestError is the ErrUnsupportedVersion of a broker that has no version of a request.
type missingRequestError struct{}

func (missingRequestError) Error() string { return "the request is not supported by the broker" }
func (missingRequestError) Unwrap() error { return ErrUnsupportedVersion }

// learnVersions asks for the broker's versions with ApiVersions v0, which every broker accepts.
func (n *conn) learnVersions(ctx context.Context) error {
	n.versions = map[int16]versions{int16(kmsg.ApiVersions): {}}
	resp, err := n.exchange(ctx, &request{msg: kmsg.NewPtrApiVersionsRequest()}, n.readTimeout)
	if c, ok := errors.AsType[*ConnError](err); ok {
		return c.Err // the caller names the address
	}
	if err != nil {
		return err
	}
	r := resp.(*kmsg.ApiVersionsResponse)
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
