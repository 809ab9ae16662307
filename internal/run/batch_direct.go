package run

// Tasks cost more than the rest of a delivery. They are needed only to order messages against others, and
// to treat some of a batch differently. So if a partition has nothing in the queue and enough for a full
// batch, that batch starts without tasks. Runner.expand makes them later if anything needs them: another
// message of the partition, a failure, a skip, a drain. This is to batches what a series is to Run.

// directBatch is the content of a batch that has no tasks. Its backup describes the messages, because the
// handler may be changing them.
type directBatch[M any] struct {
	fill
	source *source[M]
	chunks []directChunk[M]
	held   int // the sum of what job.bytes would be
}

type directChunk[M any] struct {
	messages []M
	slab     *slab
}

// mayStartDirect reports whether s has an empty queue, and probably enough for a batch.
func (r *Runner[M]) mayStartDirect(s *source[M], limits batchLimits) bool {
	if s.lane.Len()+len(s.replayed) > 0 || s.direct != nil || r.config.Key != nil || r.isolation.active {
		return false
	}
	status := s.partition.Buffer.Status()
	return status.Next-status.Position >= int64(limits.size) || limits.bytes > 0 && status.Bytes >= limits.bytes
}

// isDirect reports whether c is a batch that has no tasks so far.
func (c *call[M]) isDirect() bool { return c.direct.source != nil && c.tasks == nil }

// startDirect decodes a batch of s and starts it. If it is not full or may no longer start, its messages go
// to the queue instead. It returns false if there were none.
func (r *Runner[M]) startDirect(w *worker[M], s *source[M], limits batchLimits) bool {
	c := &w.call
	c.tasks, c.direct, c.backup = nil, directBatch[M]{source: s}, r.batches.newBackup()
	for !c.direct.full {
		if len(s.decoded) == 0 {
			r.decode(s)
		}
		if len(s.decoded) == 0 || s.slab == nil {
			break
		}
		c.direct.takeDecoded(c.backup, limits)
	}
	c.backup.trim()
	check := r.checkLease() // decoding takes a while
	if !c.direct.full || r.admit(check, s, nil) != mayStart {
		tasks := r.makeTasks(c)
		for _, t := range tasks {
			t.Value.record = s.partition.Owner.Bind(t.Value.message)
		}
		r.add(s, tasks)
		r.batches.reclaim(c)
		if len(s.decoded) > 0 && s.slab == nil { // see loadInto
			r.enqueue(s, len(s.decoded))
		}
		r.queue.Wake(s.lane)
		return s.lane.Len() > 0
	}
	r.noteStart(noLimit, nil)
	r.prepare(c, callBatch, false, check.now)
	s.direct = c
	r.active++
	r.launch(w, c.direct.size)
	r.queue.Wake(s.lane)
	r.queue.Served(s.lane, false)
	return true
}

// takeDecoded moves as many of its source's decoded messages to d as fit.
func (d *directBatch[M]) takeDecoded(backup *batchBackup, limits batchLimits) {
	s, n := d.source, 0
	for ; n < len(s.decoded); n++ {
		m := s.partition.Owner.Bind(&s.decoded[n])
		if !d.reserve(m, limits) {
			break
		}
		d.held += backup.add(m)
	}
	d.held += n * taskBytes[M]()
	if n > 0 {
		d.chunks = append(d.chunks, directChunk[M]{s.decoded[:n], s.slab})
	}
	s.decoded = s.decoded[n:]
	if len(s.decoded) == 0 {
		s.decoded = nil // even an empty slice keeps the chunk in memory
	}
}

// messages returns the messages in a new slice.
func (d *directBatch[M]) messages(size int) []*M {
	all := make([]*M, 0, size)
	for _, c := range d.chunks {
		for i := range c.messages {
			all = append(all, &c.messages[i])
		}
	}
	return all
}

// makeTasks returns a task for each message of a direct batch. They lack job.record, which only Bind can
// tell, and Bind writes to the message. A running task gets it when it is restored.
func (r *Runner[M]) makeTasks(c *call[M]) []*task[M] {
	tasks := make([]*task[M], 0, c.direct.size)
	for _, chunk := range c.direct.chunks {
		for i := range chunk.messages {
			t, saved := r.memory.newTask(), len(tasks)
			j := &t.Value
			j.message, j.source, j.slab = &chunk.messages[i], c.direct.source, chunk.slab
			j.offset, j.bytes = c.backup.offsets[saved], c.backup.records[saved].size+taskBytes[M]()
			t.Key = r.orderKey(c.backup.key(saved))
			tasks = append(tasks, t)
		}
	}
	return tasks
}

// expand gives the direct batch of s its tasks, if there is one. s may be nil.
func (r *Runner[M]) expand(s *source[M]) {
	if s != nil && s.direct != nil {
		r.expandCall(s.direct)
	}
}

// expandCall gives c its tasks, unless it has them.
func (r *Runner[M]) expandCall(c *call[M]) {
	if !c.isDirect() {
		return
	}
	s, tasks := c.direct.source, r.makeTasks(c)
	s.direct = nil
	for _, t := range tasks {
		r.queue.Append(s.lane, t)
	}
	r.queue.StartBatch(s.lane, tasks...)
	c.tasks = tasks[:0] // enter appends them in place
	r.enter(c, tasks...)
	r.active--
}

// commitDirect is commitAll for a batch without tasks.
func (r *Runner[M]) commitDirect(c *call[M]) {
	s := c.direct.source
	s.direct = nil
	for _, chunk := range c.direct.chunks {
		s.unpin(chunk.slab, len(chunk.messages))
	}
	r.commitOffsets(s, c.backup.offsets, c.direct.held)
	r.active--
	r.notifyDrains(s)
}
