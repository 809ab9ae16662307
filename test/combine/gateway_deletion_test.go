package combine

import (
	"slices"

	"github.com/twmb/franz-go/pkg/kmsg"
)

// earlyDeletion is the re-creation of a topic that only one broker knows of so far: the coordinator of
// the group that holds the checkpoints. That broker has dropped the topic's checkpoints, and reports a
// new topic ID. The other brokers still describe the old topic, and serve its messages.
type earlyDeletion struct {
	topic    string
	informed map[string]bool // the addresses of the brokers that have acted as that coordinator since the deletion
}

const checkpointGroup = "g.marshal-txn"

// deleteEarly begins an earlyDeletion. The caller must re-create the topic before it calls end.
func (g *gateway) deleteEarly(topic string) (end func()) {
	g.locked(func() { g.deletion = &earlyDeletion{topic: topic, informed: map[string]bool{}} })
	return func() { g.locked(func() { g.deletion = nil }) }
}

// fetchOffsets relays an OffsetFetch request.
func (r *relay) fetchOffsets(frame []byte) []byte {
	return r.editDuringDeletion(frame, kmsg.NewPtrOffsetFetchRequest(), func(d *earlyDeletion, response kmsg.Response) {
		for _, group := range response.(*kmsg.OffsetFetchResponse).Groups {
			i := slices.IndexFunc(group.Topics, func(t kmsg.OffsetFetchResponseGroupTopic) bool { return t.Topic == d.topic })
			if group.Group != checkpointGroup || group.ErrorCode != 0 || i < 0 {
				continue
			}
			d.informed[r.addr] = true
			for j := range group.Topics[i].Partitions {
				p := &group.Topics[i].Partitions[j]
				p.Offset, p.LeaderEpoch, p.Metadata = -1, -1, new("")
			}
		}
	})
}

// describe relays a Metadata request.
func (r *relay) describe(frame []byte) []byte {
	return r.editDuringDeletion(frame, kmsg.NewPtrMetadataRequest(), func(d *earlyDeletion, response kmsg.Response) {
		topics := response.(*kmsg.MetadataResponse).Topics
		for i, t := range topics {
			if d.informed[r.addr] && t.Topic != nil && *t.Topic == d.topic {
				topics[i].TopicID[0]++
			}
		}
	})
}

// editDuringDeletion relays a request. During an earlyDeletion, it calls edit on the response while
// holding the gateway's lock.
func (r *relay) editDuringDeletion(frame []byte, request kmsg.Request, edit func(*earlyDeletion, kmsg.Response)) []byte {
	encoded := r.exchange(frame)
	r.mu.Lock()
	defer r.mu.Unlock()
	if encoded == nil || r.deletion == nil {
		return encoded
	}
	h := r.decodeRequest(frame, request)
	response := request.ResponseKind()
	r.decodeResponse(encoded, response)
	edit(r.deletion, response)
	return h.encodeResponse(response)
}
