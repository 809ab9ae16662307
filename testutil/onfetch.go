package testutil

import (
	"encoding/binary"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kbin"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// onFetch is a registered change to responses.
type onFetch struct{ change func(request, kmsg.Response) }

// OnResponse calls change with each response before it is sent, until remove is called. change may
// edit the response. The broker has already acted on the request by then.
//
// change is called for one response at a time, and must not call remove or the methods of [Faults].
// It does not see ApiVersions responses, or responses to the methods of Cluster.
func (c *Cluster) OnResponse(change func(kmsg.Response)) (remove func()) {
	c.mustBeReal()
	return c.faults.onResponse(func(_ request, resp kmsg.Response) { change(resp) })
}

// OnFetch is like [Cluster.OnResponse], but calls change with one partition's part of each Fetch
// response, or with every partition's part if partition is -1. Use it to simulate disk corruption,
// truncation or compaction.
//
// OnFetch looks up the topic ID once, when it is called. If the topic is created or re-created
// later, change does not see the responses that identify the topic by its new ID.
func (c *Cluster) OnFetch(topic string, partition int32, change func(*kmsg.FetchResponseTopicPartition)) (remove func()) {
	c.mustBeReal()
	var id [16]byte
	if info := c.k.TopicInfo(topic); info != nil {
		id = info.TopicID
	}
	return c.OnResponse(func(resp kmsg.Response) {
		fetched, ok := resp.(*kmsg.FetchResponse)
		if !ok {
			return
		}
		for _, t := range fetched.Topics {
			named := t.Topic == topic || t.Topic == "" && t.TopicID == id
			for i := range t.Partitions {
				if named && (partition == -1 || t.Partitions[i].Partition == partition) {
					change(&t.Partitions[i])
				}
			}
		}
	})
}

func (f *Faults) onResponse(change func(request, kmsg.Response)) (remove func()) {
	o := &onFetch{change}
	f.mu.Lock()
	defer f.mu.Unlock()
	f.onFetch = append(f.onFetch, o)
	return func() {
		f.mu.Lock()
		defer f.mu.Unlock()
		f.onFetch = slices.DeleteFunc(f.onFetch, func(other *onFetch) bool { return other == o })
	}
}

// OnBatch is like [Cluster.OnFetch], but calls change for each record batch. change returns the
// batch to send, or nil to omit it. It may modify its argument.
func (c *Cluster) OnBatch(topic string, partition int32, change func(batch []byte) []byte) (remove func()) {
	return c.OnFetch(topic, partition, func(p *kmsg.FetchResponseTopicPartition) {
		raw := p.RecordBatches
		out := make([]byte, 0, len(raw))
		for len(raw) >= batchHeader {
			n := min(int(binary.BigEndian.Uint32(raw[lengthAt:]))+lengthAt+4, len(raw))
			out = append(out, change(slices.Clone(raw[:n]))...)
			raw = raw[n:]
		}
		p.RecordBatches = out
	})
}

// Compact returns a record batch without the records for which keep returns false. Like Kafka's log
// cleaner, it preserves the batch's first and last offsets. If the batch is compressed or invalid,
// Compact returns it unchanged.
func Compact(batch []byte, keep func(offset int64) bool) []byte {
	var b kmsg.RecordBatch
	if len(batch) < batchHeader || b.ReadFrom(batch) != nil || b.Attributes&codecBits != 0 {
		return batch
	}
	var kept []byte
	n := int32(0)
	for in := b.Records; len(in) > 0; {
		l, head := binary.Varint(in)
		if head <= 0 || l < 0 || l > int64(len(in)-head) {
			return batch
		}
		record := in[:head+int(l)]
		in = in[len(record):]
		var r kmsg.Record
		if r.ReadFrom(record) != nil {
			return batch
		}
		if keep(b.FirstOffset + int64(r.OffsetDelta)) {
			kept = append(kept, record...)
			n++
		}
	}
	b.Records, b.NumRecords = kept, n
	return seal(b.AppendTo(nil))
}

// SetAppendTime marks a record batch as LogAppendTime and sets its append time to at. It modifies
// the batch in place and returns it. Use it with [Cluster.OnBatch].
func SetAppendTime(batch []byte, at time.Time) []byte {
	const logAppendTime = 0x08
	batch[attributesAt+1] |= logAppendTime
	binary.BigEndian.PutUint64(batch[maxTimestampAt:], uint64(at.UnixMilli()))
	return seal(batch)
}

// changed applies the registered changes to an encoded response. A response that cannot be decoded
// is returned as it is, and so is ApiVersions, whose version can differ from the request's.
func (f *Faults) changed(r request, encoded []byte) []byte {
	const head = 8 // the size and the correlation ID
	if kmsg.Key(r.key) == kmsg.ApiVersions || r.client == ownClientID || len(encoded) < head {
		return encoded
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	if len(f.onFetch) == 0 {
		return encoded
	}
	resp := kmsg.ResponseForKey(r.key)
	if resp == nil {
		return encoded
	}
	resp.SetVersion(r.version)
	in := kbin.Reader{Src: encoded[head:]}
	if resp.IsFlexible() {
		kmsg.SkipTags(&in)
	}
	if !in.Ok() || resp.ReadFrom(in.Src) != nil {
		return encoded
	}
	for _, o := range f.onFetch {
		o.change(r, resp)
	}
	out := append(make([]byte, 0, len(encoded)+64), encoded[:head]...)
	if resp.IsFlexible() {
		out = append(out, 0)
	}
	out = resp.AppendTo(out)
	binary.BigEndian.PutUint32(out, uint32(len(out)-4))
	return out
}
