package offsetrules

import (
	"fmt"
	"strconv"
	"strings"

	"github.com/kafka-marshal/marshal/internal/protocol/lease"
)

// Older releases match the start of the metadata, so new fields go at its end.
const (
	metadataPrefix = "marshal "
	clusterField   = " cluster="
)

// Metadata returns the text that Marshal stores with an offset that it commits to Kafka.
func Metadata(topicID lease.TopicID, token int64, clientID, clusterID string) string {
	return fmt.Sprintf("%stopic=%v token=%d client=%.200s%s%s", metadataPrefix, topicID, token, clientID, clusterField, clusterID)
}

// TokenOf returns the fencing token in Marshal's metadata, or 0 if there is none.
func TokenOf(metadata string) (token int64) {
	var topic string
	if _, err := fmt.Sscanf(metadata, metadataPrefix+"topic=%s token=%d", &topic, &token); err != nil {
		return 0
	}
	return token
}

// seekField follows the cluster ID in the metadata of a member with ExactlyOnce.
const seekField = " sought="

// WithSeekBound adds to Marshal's metadata that no Seek of the partition has a fencing token above bound.
func WithSeekBound(metadata string, bound int64) string {
	return metadata + seekField + strconv.FormatInt(bound, 10)
}

// SeekBoundOf returns the highest fencing token that a Seek before the commit can have had. Unless the
// metadata states a lower one, that is the commit's own token, because a Seek may have started its claim.
func SeekBoundOf(metadata string) int64 {
	token := TokenOf(metadata)
	afterClient := metadata[strings.LastIndex(metadata, clusterField)+1:]
	_, value, _ := strings.Cut(afterClient, seekField)
	value, _, _ = strings.Cut(value, " ")
	if bound, err := strconv.ParseInt(value, 10, 64); err == nil {
		return min(bound, token)
	}
	return token
}

// Origin says who committed an offset to Kafka.
type Origin uint8

// The origins.
const (
	None         Origin = iota // no offset is committed
	Own                        // Marshal, for this topic
	DeletedTopic               // Marshal, for an earlier topic of the same name
	Mirrored                   // Marshal on another cluster, translated by a mirroring tool
	Foreign                    // another client, or an administrator's reset
)

// External reports whether the offset was committed without the coordination topic knowing of it.
func (o Origin) External() bool { return o == Mirrored || o == Foreign }

// OriginOf classifies a committed offset, given the current IDs of its topic and of the cluster.
// An ID that either side does not know matches any other.
func OriginOf(offset int64, metadata string, topicID lease.TopicID, clusterID string) Origin {
	fields, own := strings.CutPrefix(metadata, metadataPrefix)
	_, cluster, _ := strings.CutLast(fields, clusterField)
	cluster, _, _ = strings.Cut(cluster, " ")
	names := func(id lease.TopicID) bool { return strings.HasPrefix(fields, "topic="+id.String()) }
	switch {
	case offset < 0:
		return None
	case !own:
		return Foreign
	case !topicID.IsZero() && names(topicID):
		return Own
	case cluster != "" && clusterID != "" && cluster != clusterID:
		return Mirrored
	case topicID.IsZero() || names(lease.TopicID{}):
		return Own
	}
	return DeletedTopic
}
