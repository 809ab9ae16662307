package main

import (
	"fmt"
	"strconv"
	"time"
)

// This file has the figures that are measured only for Marshal. A handover of one of two partitions is
// measured as in the library's benchmark. That partition has a backlog, and its reader has one message
// in flight and sleeps for a millisecond after each. The other partition is empty.
const (
	moved        = 1  // the partition that the new member gets, of the two
	minDelivered = 50 // the fewest messages that an owner receives before the next change
	ahead        = 5_000
)

// topUp produces to the moved partition until its backlog has at least the given number of messages.
func (s *testbed) topUp(written *int64, least int64) error {
	for s.last().offset+least > *written {
		if err := fill(s.ctx, s.admin, s.topic, []int32{moved}, int(least)); err != nil {
			return err
		}
		*written += least
	}
	return nil
}

// last returns the newest delivery of the moved partition.
func (s *testbed) last() (newest delivery) {
	for i := len(s.lines[moved]) - 1; i >= max(0, len(s.lines[moved])-1000); i-- { // the journals are read one by one, so deliveries may be out of order
		if h := s.lines[moved][i]; h.at.After(newest.at) {
			newest = h
		}
	}
	return newest
}

// at waits until the moved partition is at the process who: that process has received its newest
// message, and at least the given number of its messages since after.
func (s *testbed) at(who int, after time.Time, least int) error {
	ok, err := s.until(time.Minute, func() bool {
		n := 0
		for i := len(s.lines[moved]) - 1; i >= 0 && n < least; i-- {
			if h := s.lines[moved][i]; h.who == who && h.at.After(after) {
				n++
			}
		}
		return n >= least && s.last().who == who
	})
	if err == nil && !ok {
		err = fmt.Errorf("waited in vain for the moved partition at %s", s.processes[who].name)
	}
	return err
}

// handovers makes a process join and leave repeatedly. It returns the times from the last message at
// one owner to the first at the next, in ms.
func (p *program) handovers(n int) (joins, leaves []float64, err error) {
	s, err := newTestbed(p.ctx, p.admin, p.dir, "handover", 2)
	if err != nil {
		return nil, nil, err
	}
	defer s.close()
	const ttl = 3 * time.Second // the new member waits less for the membership to settle; nothing else differs from a 10 s lease
	var written int64
	if err := s.topUp(&written, ahead); err != nil {
		return nil, nil, err
	}
	a, at, err := s.join(task{Client: "ours", TTL: ttl, Earliest: true, Slow: true})
	if err != nil {
		return nil, nil, err
	}
	b, err := s.startMember(task{Client: "ours", TTL: ttl, Earliest: true, Slow: true})
	if err != nil {
		return nil, nil, err
	}
	if err := s.at(a, at, minDelivered); err != nil {
		return nil, nil, err
	}
	for range (n + 1) / 2 {
		if err := s.topUp(&written, ahead); err != nil {
			return nil, nil, err
		}
		now := time.Now()
		if _, err := s.order(b, orderJoin); err != nil {
			return nil, nil, err
		}
		if err := s.at(b, now, minDelivered); err != nil {
			return nil, nil, err
		}
		now = time.Now()
		if _, err := s.order(b, orderLeave); err != nil {
			return nil, nil, err
		}
		if err := s.at(a, now, minDelivered); err != nil {
			return nil, nil, err
		}
	}
	s.lines.sort()
	between := s.lines.between(moved)
	p.say("control, between two messages at one owner: p50 %.1f, p99.9 %.1f, longest %.1f ms", quantile(between, 0.5), quantile(between, 0.999), quantile(between, 1))
	for _, h := range s.lines.handovers(moved) {
		if h.skipped != 0 {
			return nil, nil, fmt.Errorf("a hand-over skipped %d messages", h.skipped)
		}
		if ms := float64(h.took.Nanoseconds()) / 1e6; h.to == b {
			joins = append(joins, ms)
		} else {
			leaves = append(leaves, ms)
		}
	}
	return joins, leaves, nil
}

// crashes repeatedly makes a process join, and kills it. It returns the times from each kill to the
// survivor's first message of the partition, minus ttl, in ms.
func (p *program) crashes(n int, ttl time.Duration) (beyond []float64, err error) {
	s, err := newTestbed(p.ctx, p.admin, p.dir, "kill9", 2)
	if err != nil {
		return nil, err
	}
	defer s.close()
	var written int64
	if err := s.topUp(&written, ahead); err != nil {
		return nil, err
	}
	mine := task{Client: "ours", TTL: ttl, Earliest: true, Slow: true}
	survivor, at, err := s.join(mine)
	if err != nil {
		return nil, err
	}
	if err := s.at(survivor, at, minDelivered); err != nil {
		return nil, err
	}
	for i := range n {
		if err := s.topUp(&written, ahead+int64(ttl/time.Millisecond)*2); err != nil {
			return nil, err
		}
		victim, at, err := s.join(mine)
		if err != nil {
			return nil, err
		}
		if err := s.at(victim, at, minDelivered*(1+i)); err != nil { // varies the moment of the kill between two heartbeats
			return nil, err
		}
		killed := s.kill(victim)
		if err := s.at(survivor, killed, minDelivered); err != nil {
			return nil, err
		}
		s.lines.sort()
		moves := s.lines.handovers(moved)
		again := moves[len(moves)-1]
		if again.to != survivor || again.skipped > 0 {
			return nil, fmt.Errorf("after a crash %d messages were skipped", again.skipped)
		}
		beyond = append(beyond, float64((again.at.Sub(killed)-ttl).Nanoseconds())/1e6)
	}
	return beyond, nil
}

// cold starts the processes of a new group together. It returns the time until every partition has
// delivered a message, in seconds.
func (p *program) cold(processes, partitions int) (float64, error) {
	s, err := newTestbed(p.ctx, p.admin, p.dir, "cold", partitions)
	if err != nil {
		return 0, err
	}
	defer s.close()
	if err := fill(s.ctx, s.admin, s.topic, s.all(), 20); err != nil {
		return 0, err
	}
	for range processes {
		if _, err := s.startMember(task{Client: "ours", Earliest: true}); err != nil {
			return 0, err
		}
	}
	for who := range processes {
		if _, err := s.order(who, orderJoin); err != nil {
			return 0, err
		}
	}
	ok, err := s.until(time.Minute, func() bool {
		for _, l := range s.lines {
			if len(l) == 0 {
				return false
			}
		}
		return true
	})
	if err != nil || !ok {
		return 0, orNever(err)
	}
	s.lines.sort()
	first, last := s.processes[0].marks[begun], time.Time{}
	for _, p := range s.processes {
		if at := p.marks[begun]; at.Before(first) {
			first = at
		}
	}
	for _, l := range s.lines {
		last = later(last, l[0].at)
	}
	return last.Sub(first).Seconds(), nil
}

// idleProcesses is how many members of an idle group are measured. One alone uses so little CPU
// that a garbage collection or a snapshot decides its figure.
const idleProcesses = 7

// idle returns the median CPU time of a process in a group with nothing to read, in percent of a
// processor. The members that are not measured share a process. binary is the program that they all
// run, if it is not this one.
func (p *program) idle(name, binary string, members, partitions int, d time.Duration) (float64, error) {
	s, err := newTestbed(p.ctx, p.admin, p.dir, name, partitions)
	if err != nil {
		return 0, err
	}
	s.binary = binary
	defer s.close()
	if _, _, err := s.join(task{Client: "ours", Name: "others", Members: members - idleProcesses, Earliest: true}); err != nil {
		return 0, err
	}
	measured := make([]int, idleProcesses)
	for i := range measured {
		if measured[i], _, err = s.join(task{Client: "ours", Earliest: true}); err != nil {
			return 0, err
		}
	}
	if err := s.pass(quietTime * 2); err != nil { // the group settles; without messages, that cannot be observed
		return 0, err
	}
	if err := s.checkAssigned(measured[0], partitions/members); err != nil {
		return 0, err
	}
	if err := s.pass(quietTime); err != nil { // so that what was read is committed
		return 0, err
	}
	before, err := s.cpuSeconds(measured)
	if err != nil {
		return 0, err
	}
	begun := time.Now()
	if err := s.pass(d); err != nil {
		return 0, err
	}
	used, err := s.cpuSeconds(measured)
	if err != nil {
		return 0, err
	}
	for i := range used {
		used[i] -= before[i]
	}
	return 100 * quantile(used, 0.5) / time.Since(begun).Seconds(), nil
}

// cpuSeconds returns the CPU time that each of the processes has used.
func (s *testbed) cpuSeconds(processes []int) ([]float64, error) {
	seconds := make([]float64, len(processes))
	for i, who := range processes {
		text, err := s.order(who, orderCPU)
		if err == nil {
			seconds[i], err = strconv.ParseFloat(text, 64)
		}
		if err != nil {
			return nil, err
		}
	}
	return seconds, nil
}

// checkAssigned writes a message to each partition, and returns an error unless the process receives want of them.
func (s *testbed) checkAssigned(who, want int) error {
	if err := fill(s.ctx, s.admin, s.topic, s.all(), 1); err != nil {
		return err
	}
	ok, err := s.until(time.Minute, func() bool {
		for _, l := range s.lines {
			if len(l) == 0 {
				return false
			}
		}
		return true
	})
	if n := s.lines.owners(len(s.processes), time.Now())[who]; err == nil && (!ok || n != want) {
		err = fmt.Errorf("%s has %d of %d partitions, not %d", s.processes[who].name, n, s.partitions, want)
	}
	return err
}
