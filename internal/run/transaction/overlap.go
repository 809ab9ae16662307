package transaction

// A transaction with a backlog overlaps the requests that need no order. It waits for the end of the previous
// transaction while it writes its first chunk, and writes its checkpoints beside its last one. Other transactions
// send one request after the other, which takes fewer connections.
//
// AddOffsetsToTxn does not go earlier than that. A transaction that was aborted before its checkpoints would leave
// the group coordinator an end to apply, of which Committer.awaitPrevious can see nothing.

// overlap is work that may begin before its result is needed.
type overlap struct {
	do   func() error
	done chan struct{} // nil until it has begun
	err  error
}

// begin starts the work in the background. The caller must call result or wait afterwards.
func (o *overlap) begin() {
	o.done = make(chan struct{})
	go func() {
		defer close(o.done)
		o.err = o.do()
	}()
}

// wait returns when the work has ended, if it has begun.
func (o *overlap) wait() {
	if o.done != nil {
		<-o.done
	}
}

// result does the work, unless it has begun, and returns its error.
func (o *overlap) result() error {
	if o.done == nil {
		return o.do()
	}
	o.wait()
	return o.err
}
