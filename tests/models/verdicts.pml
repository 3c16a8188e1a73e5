/* SPDX-License-Identifier: Apache-2.0
 *
 * A model of cluster/recovery/verdicts.hpp for the SPIN model checker. check.sh runs it.
 *
 * Three members share one committed batch of term 1. Their logs hold only the no-ops and verdicts after that batch.
 * A member that does not wait may release the batch, or crash in it, at any time. Members are killed, a leader loses
 * its unsynced entry, and a deposed leader runs on. A report that was sent once may reach any leader at any later time.
 *
 * The property: all who release the batch see the same outcome, and no committed verdict contradicts it.
 *
 * With -DABSENT, member 2 has lost contact before the batch existed. Each other switch removes one safeguard.
 * The model omits changes of members, lost disks, confirmed skips and the choice of what to skip. */
#define LAST_TERM 2
#define CAPACITY 3

#define NO_OP 0
#define RETRY 1
#define SKIP 2
#define ENTRY(member, index) entries[(member) * CAPACITY + (index)]
#define TERM_OF(entry) ((entry) >> 2)
#define KIND_OF(entry) ((entry) & 3)
#define LOG_TERM(member) (length[member] == 0 -> 1 : TERM_OF(ENTRY(member, length[member] - 1)))

/* On disk. The code compares batch indexes where the model counts verdicts. */
byte entries[3 * CAPACITY], length[3], term[3] = 1;
byte handled[3];            /* The number of verdicts that the member has handled. */
bool waits[3], has_skip[3];
bool stored_unseen[3] = 1;  /* The crash record says that the batch is unseen. */
bool has_batch[3] = 1;
bool lost_contact[3];       /* The member has had no connection to member 2 since before the batch. */
bool excuses[3];            /* It may have reported that. */

/* In memory. */
bool leads[3], is_unseen[3] = 1;
byte committed[3];

/* In the network. Bit N is a report after N verdicts. */
byte reports[3], excusing_reports[3];

/* For the property. */
#define NOT_SEEN 2
byte newest_term = 1, seen_outcome = NOT_SEEN;
bool is_skip_committed;
#define CHECK_OUTCOME assert(seen_outcome == NOT_SEEN || seen_outcome == is_skip_committed)

byte i, n, found;
#define CLEAR i = 0; n = 0; found = 0

/* Raft. */

inline count_equal_entries(a, b) {
  n = 0;
  do
  :: n < length[a] && n < length[b] && ENTRY(a, n) == ENTRY(b, n) -> n++
  :: else -> break
  od
}

inline append(member, kind) {
  ENTRY(member, length[member]) = term[member] * 4 + kind;
  length[member]++
}

inline connect(a, b) {
#ifndef FORGETS_CONTACT
  lost_contact[a] = lost_contact[a] && b != 2;
  lost_contact[b] = lost_contact[b] && a != 2
#else
  skip
#endif
}

#define IS_UP_TO_DATE(a, b) (LOG_TERM(a) > LOG_TERM(b) || (LOG_TERM(a) == LOG_TERM(b) && length[a] >= length[b]))
#define MAY_ELECT(a, b) (newest_term < LAST_TERM && length[a] < CAPACITY && has_batch[a] && IS_UP_TO_DATE(a, b))
inline elect(candidate, voter) {
  connect(candidate, voter);
  newest_term++;
  term[voter] = newest_term;
  leads[voter] = 0;
  term[candidate] = newest_term;
  leads[candidate] = 1;
  append(candidate, NO_OP)
}

inline replicate(leader, follower) {
  connect(leader, follower);
  term[follower] = term[leader];
  leads[follower] = 0;

  /* The skips and the report precede the batches. */
#ifndef SENDS_NO_SKIPS
  has_skip[follower] = has_skip[follower] || has_skip[leader];
#endif
#ifndef ABSENTEE_EXECUTES
  if
  :: follower == 2 && !waits[2] && waits[leader] && excuses[leader] && handled[2] <= handled[leader] ->
     waits[2] = 1;
     handled[2] = handled[leader]
  :: else
  fi;
#endif
  has_batch[follower] = 1;

  count_equal_entries(leader, follower);
  if
  :: n < length[leader] ->
     do
     :: length[follower] > n -> length[follower]--; ENTRY(follower, length[follower]) = 0
     :: else -> break
     od;
     ENTRY(follower, n) = ENTRY(leader, n);
     length[follower]++;
     n++
  :: else
  fi;

  n = (n < committed[leader] -> n : committed[leader]);
  committed[follower] = (n > committed[follower] -> n : committed[follower])
}

inline commit(leader, follower) {
  count_equal_entries(leader, follower);
  if
  :: n > committed[leader] && TERM_OF(ENTRY(leader, n - 1)) == term[leader] ->
     committed[leader] = n;
     do
     :: i < n -> is_skip_committed = is_skip_committed || KIND_OF(ENTRY(leader, i)) == SKIP; i++
     :: else -> break
     od;
     CHECK_OUTCOME
  :: else
  fi
}

inline restart(member) {
  leads[member] = 0;
  committed[member] = 0;
  is_unseen[member] = stored_unseen[member]
}

/* The four steps. */

inline crash(member) {
  waits[member] = 1;
  stored_unseen[member] = is_unseen[member];
  excuses[member] = lost_contact[member];
  restart(member)
}

inline report(member) {
  reports[member] = reports[member] | (1 << handled[member]);
  excusing_reports[member] = excusing_reports[member] | ((excuses[member] && lost_contact[member]) << handled[member])
}

#ifdef COUNTS_OLD_REPORTS
#define IS_CURRENT(bits) (bits != 0)
#else
#define IS_CURRENT(bits) ((bits >> n) & 1)
#endif
#ifdef MAJORITY_SUFFICES
#define NEEDED_REPORTS 2
#else
#define NEEDED_REPORTS 3
#endif
inline judge(leader) {
  do
  :: i < length[leader] -> n = n + (KIND_OF(ENTRY(leader, i)) != NO_OP); i++
  :: else -> break
  od;

  found = IS_CURRENT(reports[0]) + IS_CURRENT(reports[1]) + IS_CURRENT(reports[2]);
  if
  :: found >= NEEDED_REPORTS || (IS_CURRENT(excusing_reports[0]) && IS_CURRENT(excusing_reports[1])) ->
     append(leader, SKIP)
  :: else
  fi
}

#ifdef ACTS_BEFORE_COMMIT
#define USABLE(member) length[member]
#else
#define USABLE(member) committed[member]
#endif
/* A halted member stays waiting after a retry. */
inline act(member, is_halted) {
  do
  :: i < USABLE(member) && n <= handled[member] -> found = KIND_OF(ENTRY(member, i)); n = n + (found != NO_OP); i++
  :: else -> break
  od;

  if
  :: n > handled[member] ->
     handled[member]++;
     has_skip[member] = has_skip[member] || found == SKIP;
     waits[member] = waits[member] && is_halted && found == RETRY;
     excuses[member] = 0
  :: else
  fi
}

inline release(member) {
#ifndef KEEPS_EVIDENCE
  stored_unseen[member] = 0;
#endif
  is_unseen[member] = 0;

  /* A copy of a skip implies its commit. */
  assert(seen_outcome == NOT_SEEN || seen_outcome == has_skip[member]);
  seen_outcome = has_skip[member];
  CHECK_OUTCOME
}

inline kill(member) {
#ifdef WAITS_IN_MEMORY
  waits[member] = 0;
#endif
  restart(member)
}

inline lose_power(member) {
  length[member]--;
  ENTRY(member, length[member]) = 0;
  restart(member)
}

#define STEPS_OF_PAIR(a, b) \
  :: d_step { MAY_ELECT(a, b) -> elect(a, b) } \
  :: d_step { leads[a] && term[b] <= term[a] -> replicate(a, b); CLEAR } \
  :: d_step { leads[a] -> commit(a, b); CLEAR }

#define STEPS_OF(m) \
  :: d_step { has_batch[m] && !waits[m] -> release(m) } \
  :: d_step { has_batch[m] && !waits[m] && !has_skip[m] -> crash(m) } \
  :: d_step { has_batch[m] && waits[m] && is_unseen[m] -> report(m) } \
  :: d_step { leads[m] && length[m] < CAPACITY -> judge(m); CLEAR } \
  :: d_step { leads[m] && length[m] < CAPACITY - 1 -> append(m, RETRY) } \
  :: d_step { USABLE(m) > 0 -> act(m, 0); CLEAR } \
  :: d_step { USABLE(m) > 0 -> act(m, 1); CLEAR } \
  :: d_step { kill(m) } \
  :: d_step { leads[m] && length[m] > committed[m] -> lose_power(m) }

active proctype cluster() {
  d_step {
    leads[0] = 1;
#ifdef ABSENT
    has_batch[2] = 0;
    lost_contact[0] = 1;
    lost_contact[1] = 1
#endif
  };

  do
  STEPS_OF_PAIR(0, 1) STEPS_OF_PAIR(0, 2) STEPS_OF_PAIR(1, 0)
  STEPS_OF_PAIR(1, 2) STEPS_OF_PAIR(2, 0) STEPS_OF_PAIR(2, 1)
  STEPS_OF(0) STEPS_OF(1) STEPS_OF(2)
#ifdef NEVER_SKIPS /* Must fail, which shows that a skip can commit and be seen. */
  :: d_step { seen_outcome == 1 -> assert(0) }
#endif
  od
}
