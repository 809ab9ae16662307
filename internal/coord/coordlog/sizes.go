package coordlog

// sizes estimates how many bytes a range of offsets takes. A Fetch names a size and no last offset, so a
// reader that moves backwards would otherwise download much of what it already has.
type sizes struct {
	bytes, offsets int64   // of all responses
	latest         float64 // the bytes per offset in the latest response
}

func (s *sizes) add(bytes, offsets int64) {
	if offsets > 0 {
		s.bytes, s.offsets, s.latest = s.bytes+bytes, s.offsets+offsets, float64(bytes)/float64(offsets)
	}
}

// estimate returns the size to ask for. It errs on the low side after a large record, because too small a
// request only costs a round trip.
func (s *sizes) estimate(offsets int64) int32 {
	const spare, least = 1.03, 4 << 10
	if s.offsets == 0 {
		return maxFetchBytes
	}
	each := min(s.latest, float64(s.bytes)/float64(s.offsets))
	return int32(min(least+spare*each*float64(offsets), maxFetchBytes))
}

// ExpectHeartbeats sizes the first request of ReadSpan for small records. It otherwise asks for as much as
// it may, which suits only a range that ends where the shard does.
func (r *Reader) ExpectHeartbeats() { r.sizes.add(200, 1) }
