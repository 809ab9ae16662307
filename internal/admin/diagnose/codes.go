package diagnose

// Code identifies a kind of finding. Programs match its name, so that must not change.
type Code struct{ name string }

func (c Code) String() string { return c.name }

// The codes. A test compares them with those in docs/operations.md.
var (
	Retrying            = Code{"retrying"}
	Blocked             = Code{"blocked"}
	Stalled             = Code{"stalled"}
	Expired             = Code{"expired"}
	Postponed           = Code{"postponed"}
	Delayed             = Code{"delayed"}
	DependencyDown      = Code{"dependency_down"}
	OutputFailing       = Code{"output_failing"}
	DeadLettersExpiring = Code{"dead_letters_expiring"} // package deadletters finds this in the topic's settings
	DeadLettering       = Code{"dead_lettering"}
	HotKey              = Code{"hot_key"}
	RateLimited         = Code{"rate_limited"}
	Batching            = Code{"batching"}
	Failed              = Code{"failed"}
	NotStarted          = Code{"not_started"}
	Unread              = Code{"unread"}
	PassedBack          = Code{"passed_back"}
	PausedLocally       = Code{"paused_locally"}
	Behind              = Code{"behind"}
	Stuck               = Code{"stuck"}
	OwnerSilent         = Code{"owner_silent"}
	OwnerDead           = Code{"owner_dead"}
	CrashLoop           = Code{"crash_loop"}
	OwnerParked         = Code{"owner_parked"}
	NoWorkers           = Code{"no_workers"}
	NoSubscriber        = Code{"no_subscriber"}
	MaximumClaims       = Code{"maximum_claims"}
	ReleasedAfterStall  = Code{"released_after_stall"}
	ClaimPending        = Code{"claim_pending"}
	TopicMissing        = Code{"topic_missing"}
	PartitionUnknown    = Code{"partition_unknown"}
	SetSplit            = Code{"set_split"}
	DuplicateClient     = Code{"duplicate_client"}
	AwaitingLease       = Code{"awaiting_lease"}
	HungMember          = Code{"hung_member"}
	MixedClaims         = Code{"mixed_claims"}
	IdleMember          = Code{"idle_member"}
	Paused              = Code{"paused"}
	Drained             = Code{"drained"}
	Notice              = Code{"notice"}
)
