// SPDX-License-Identifier: Apache-2.0
#include "cluster/recovery/verdicts.hpp"

#include <fmt/format.h>

#include <algorithm>
#include <bit>
#include <utility>

#include "base/log.hpp"
#include "base/text.hpp"
#include "journal/read/reader.hpp"

namespace lockstep::cluster {
namespace {

constexpr std::uint64_t min_report_interval_ms = 10;
constexpr std::uint64_t max_report_interval_ms = 250;
/// How many election timeouts a leader waits for missing reports, before it appends a retry.
constexpr std::uint64_t timeouts_before_retry = 10;
/// Lets the verdict reach the peers and the operator before a waiting member closes its connections.
constexpr std::uint64_t reopen_delay_ms = 100;

/// How long an operator's request waits for silent members, and for its outcome.
constexpr std::uint64_t request_patience_ms = 1200;
constexpr std::uint64_t request_timeout_ms = 1700;

/// An operator may have named an invocation of an uncommitted batch, which a leader has replaced since. Blocking.
bool has_batch_of(const Context& context, const Skip& skip) {
  auto reader = JournalReader::open(context.disk, context.directory, skip.invocation.batch);
  const auto batch = reader ? reader->next().value_or(std::nullopt) : std::nullopt;
  return batch && batch->header->chain == skip.chain;
}

}  // namespace

Verdicts::Verdicts(Context& context, const PeerRoster& roster, const LossDetector& losses, const Bans& bans,
                   const Epochs& epochs, Options options)
    : context_(context),
      roster_(roster),
      losses_(losses),
      bans_(bans),
      epochs_(epochs),
      options_(std::move(options)),
      file_(options_.file),
      wait_(file_ != nullptr ? file_->wait() : VerdictWait()),
      unhandled_(options_.unhandled.begin(), options_.unhandled.end()),
      verdict_batch_(context.pool.committed().read()),
      knows_earlier_commits_(file_ == nullptr),
      inspects_requests_(!knows_earlier_commits_),
      has_uncopied_skips_(context.is_standalone && !skips_.unrecorded.empty()) {
  LOCKSTEP_ASSERT(is_waiting() || unhandled_.empty(), "only a waiting member may start with an unhandled verdict");
}

void Verdicts::poll() {
  update_hard_state();
  if (context_.state.now_ms() >= reopen_at_ms_) context_.state.request_reopening();
  if (file_ == nullptr) return;

  if (losses_.has_lost_batches()) note_stored(file_->distrust());
  watch_contacts();
  act();
  if (is_busy_.load(std::memory_order_relaxed)) serve_request();

  const bool is_needed = is_waiting() || sent_.is_waiting != 0 || has_waiting_peer();
  inspects_requests_ = is_needed || !knows_earlier_commits_;
  if (!is_needed || !context_.state.is_working()) return;

  join_if_fenced();
  send_report();
  append_verdict();
}

// Wait.

bool Verdicts::inspect(consensus::NodeId leader, const consensus::AppendRequest& request) {
  if (!knows_earlier_commits_) learn_earlier_commits(request);

  const auto found = reports_.find(leader);
  if (found == reports_.end() || !may_be_passed_over(found->second)) return true;

  // The verdict on an earlier crash must not end the wait of a member that has missed it.
  const CrashReport& report = found->second;
  const std::uint64_t known_batch = std::max(wait_.handled_batch, context_.pool.committed().read());
  if (is_waiting() && report.handled_batch <= known_batch) return true;

  log(LogLevel::warning, "cluster", "node {} has crashed in batch {}; waiting for the verdict", leader,
      report.crashed_batch);
  join_wait(report.handled_batch, report.crashed_batch, report.excused);
  if (!context_.is_log_only) context_.state.request_reopening();
  return context_.state.is_working();
}

/// A leader's commit index covers all committed batches once it covers an entry of the leader's term (Raft, 5.4.2).
void Verdicts::learn_earlier_commits(const consensus::AppendRequest& request) {
  const consensus::Status& status = context_.engine.status();
  const consensus::Entry* const committed = context_.engine.entry(status.commit_index);
  if (request.term != status.term || committed == nullptr || committed->term != request.term) return;

  file_->note_committed_earlier(std::max(request.commit_index, status.commit_index));
  knows_earlier_commits_ = true;
}

/// A member that has lost its data may also have lost a promise.
bool Verdicts::may_be_passed_over(const CrashReport& leader) const {
  const bool is_current = leader.is_waiting != 0 && leader.handled_batch >= wait_.handled_batch;
  const bool has_executed = !context_.is_log_only && context_.pool.executed_by_all() >= leader.crashed_batch;
  const bool has_lost_data =
      losses_.has_lost_batches() || context_.writer.hard_state().recovery_state != RecoveryState::normal;
  return is_current && (has_node(leader.excused, context_.self) || (has_lost_data && !has_executed));
}

/// A fenced member would execute again once an operator has repaired it, so a skip needs its promise too.
void Verdicts::join_if_fenced() {
  if (!options_.is_fenced || is_waiting()) return;

  ClusterEvidence known = evidence();
  for (ClusterEvidence::Member& member : known.members)
    if (member.report && member.report->handled_batch < known.verdict_batch) member.report->crashed_batch = 0;

  const std::uint64_t batch = known.crashed_batch();
  if (batch != 0 && known.find_executor_of(batch) == nullptr) join_wait(context_.pool.committed().read(), batch, 0);
}

void Verdicts::join_wait(std::uint64_t handled_batch, std::uint64_t crashed_batch, NodeSet excused) {
  note_stored(file_->join_wait(handled_batch, crashed_batch, excused));
}

/// Noticing a disconnection late only makes the peer's absence begin later.
void Verdicts::watch_contacts() {
  const consensus::Status& status = context_.engine.status();
  if (!knows_earlier_commits_ && status.role == consensus::Role::leader) {
    knows_earlier_commits_ = true;
    file_->note_committed_earlier(status.last_index);  // A leader's log has every committed batch.
  }

  for (NodeSet rest = contacts_; rest != 0; rest &= rest - 1) {
    const auto peer = static_cast<consensus::NodeId>(std::countr_zero(rest));
    if (context_.peers.is_connected(peer)) continue;
    file_->note_disconnected(peer, std::max(status.last_index, context_.sequencer.end().index));
    contacts_ &= ~node_set_of(peer);
    reports_.erase(peer);
  }
}

/// Call with the result of each change of the crash record. A write error is fatal.
void Verdicts::note_stored(const Result<void>& stored) {
  if (!stored) return context_.state.fail_with(stored.error());
  wait_ = file_->wait();
}

// Report.

CrashReport Verdicts::own_report() const {
  const std::uint64_t committed = context_.pool.committed().read();
  // The journal's commit index counts too, because a restart would replay up to it.
  const std::uint64_t started = context_.is_log_only ? 0 : std::max(committed, context_.writer.commit_index());
  CrashReport report{.first_unseen = losses_.has_lost_batches() ? no_unseen_batch : file_->first_unseen(started),
                     .executed_batch = context_.is_log_only ? 0 : context_.pool.executed_by_all(),
                     .is_automatic = options_.is_automatic};
  // A member that has joined the wait may execute until it has reopened.
  if (!is_waiting() || !context_.is_log_only || context_.state.failed()) return report;

  report.is_waiting = 1;
  report.handled_batch = std::max(wait_.handled_batch, unhandled_.empty() ? committed : unhandled_.front().batch - 1);
  report.absences = wait_.absences;
  report.excused = wait_.excused;
  report.asks_for_retry = !options_.is_halted && !options_.is_fenced;

  const std::optional<Crash>& crash = options_.crash;
  report.crashed_batch = crash ? crash->invocation.id.batch : wait_.ordered_skip.batch;
  report.has_crashed_twice = crash && crash->halts();

  if (wait_.ordered_skip.is_valid()) {
    report.proposal = {wait_.ordered_skip, wait_.ordered_chain};
    // A leader may have replaced the batches that the operator has seen.
    const consensus::Entry* const end = context_.engine.entry(wait_.ordered_end);
    const bool has_committed = committed >= wait_.ordered_end && end != nullptr && end->term == wait_.ordered_term;
    report.confirmed_batch = has_committed ? wait_.ordered_end : 0;
  } else if (crash && request_ && request_->id == crash->invocation.id) {
    report.proposal = options_.choice.by_operator(request_->ordered_by);
    report.confirmed_batch = request_->is_ordered ? UINT64_MAX : 0;
  } else if (crash && options_.choice.obstacle.empty()) {
    report.proposal = options_.choice.skip;
  }
  return report;
}

ClusterEvidence Verdicts::evidence() const {
  const consensus::Status& status = context_.engine.status();
  ClusterEvidence known{.members = {},
                        .verdict_batch = std::max(verdict_batch_, judged_term_ == status.term ? appended_batch_ : 0),
                        .membership_batch = roster_.newest_index(),
                        .last_batch = status.last_index};

  for (const consensus::Member& member : context_.engine.membership()) {
    auto& added = known.members.emplace_back(member.id, member.role == consensus::MemberRole::voter);
    const auto found = reports_.find(member.id);
    if (found != reports_.end() && context_.peers.is_connected(member.id)) added.report = found->second;
    if (member.id == context_.self) added.report = own_report();
  }
  return known;
}

bool Verdicts::has_waiting_peer() const {
  return std::ranges::any_of(reports_, [](const auto& entry) { return entry.second.is_waiting != 0; });
}

void Verdicts::send_report() {
  const CrashReport report = own_report();
  const std::uint64_t interval_ms = report == sent_ ? max_report_interval_ms : min_report_interval_ms;
  if (context_.state.now_ms() < sent_ms_ + interval_ms) return;

  sent_ = report;
  sent_ms_ = context_.state.now_ms();
  for (const consensus::NodeId peer : context_.peers.connected())
    context_.peers.send(peer, PeerFrameKind::crash_report, object_bytes(report));
}

void Verdicts::on_connected(consensus::NodeId peer) {
  reports_.erase(peer);

  // lockstep 0.6 stored a skip before its record, so a file alone does not prove a commit. A leader has each record.
  for (const Skip& skip : skips_.all)
    if (std::ranges::count(skips_.unrecorded, skip) == 0) context_.peers.send(peer, PeerFrameKind::skip, skip.bytes());
  if (file_ == nullptr) return;

  contacts_ |= node_set_of(peer);
  note_stored(file_->note_connected(peer));
  if (is_waiting()) context_.peers.send(peer, PeerFrameKind::crash_report, object_bytes(own_report()));
}

void Verdicts::on_report(consensus::NodeId peer, const CrashReport& report) {
  if (file_ == nullptr) return;
  if (reports_.insert_or_assign(peer, report).second) sent_ms_ = 0;
  inspects_requests_ = true;
}

// Judge.

bool Verdicts::must_lead() const {
  const auto can_lead = [this](consensus::NodeId peer) {
    const bool executes = !context_.agreement.is_log_only(peer);
    return executes && consensus::is_voter(context_.engine.membership(), peer) && !is_before_crash(peer);
  };
  return is_waiting() && context_.is_log_only && std::ranges::none_of(context_.peers.connected(), can_lead);
}

bool Verdicts::is_before_crash(consensus::NodeId peer) const {
  const auto found = reports_.find(peer);
  return is_waiting() && options_.crash && found != reports_.end() &&
         found->second.executed_batch < options_.crash->invocation.id.batch;
}

void Verdicts::append_verdict() {
  // A settled leader has seen the verdicts of all earlier terms commit.
  if (!context_.may_append() || reopen_at_ms_ != UINT64_MAX) return asked_since_ms_.reset();

  ClusterEvidence known = evidence();
  known.is_overdue = true;
  if (judge(known).kind == CrashVerdict::Kind::none) return asked_since_ms_.reset();

  const std::uint64_t now_ms = context_.state.now_ms();
  if (!asked_since_ms_) asked_since_ms_ = now_ms;
  known.is_overdue = now_ms - *asked_since_ms_ >= timeouts_before_retry * options_.election_ms;
  CrashVerdict verdict = judge(known);
  if (verdict.kind == CrashVerdict::Kind::none) return;

  bool skips = verdict.kind == CrashVerdict::Kind::skip;
  if (skips && !context_.is_log_only) return;  // This leader will soon have crashed in the batch, or have executed it.
  if (skips && verdict.skip.has_only_id()) skips = has_batch_of(context_, verdict.skip);

  // A member may have served more requests since the operator saw the list.
  if (skips && verdict.needs_break) {
    if (context_.pool.durable().read() < known.last_batch) return;
    const Result<bool> outdated = epochs_.is_outdated({.last_batch = known.confirmed_batch(verdict.skip.invocation)});
    if (!outdated) return context_.state.fail_with(outdated.error());
    skips = !*outdated;
    if (!skips)
      log(LogLevel::warning, "cluster", "the log has requests that the confirmed skip of {} did not list; retrying",
          verdict.skip.invocation.text());
  }

  // Cluster time stands still while no leader serves.
  if (skips && !verdict.skip.has_only_id()) verdict.skip.time_ns = context_.clock.wall_ns();
  if (skips && verdict.needs_break) {
    LOCKSTEP_ASSERT(verdict.skip.is_by_operator(), "only an operator may decide on a break");
    verdict.skip.history_break = break_of(verdict.skip);
  }
  if (!context_.sequencer.seal_verdict(skips ? &verdict.skip : nullptr)) return;

  judged_term_ = context_.engine.status().term;
  appended_batch_ = context_.sequencer.end().index;
  asked_since_ms_.reset();
}

/// Any later batch may depend on what the skip changes. Blocking.
HistoryBreak Verdicts::break_of(const Skip& skip) const {
  const std::uint64_t first = skip.invocation.batch;
  const HistoryBreak& earlier = epochs_.last_break();
  const std::uint64_t last = std::max(context_.sequencer.end().index, earlier.last_batch + 1);

  // No member has compared its state within the range of a break.
  if (earlier.covers(first)) return {earlier.equal_batch, earlier.equal_seq, last};
  return break_over(context_.disk, context_.directory, first, last).value_or(HistoryBreak{first - 1, 0, last});
}

// Act.

[[gnu::no_stack_protector]] void Verdicts::note_committed(std::uint64_t committed) {
  for (std::uint64_t index = context_.pool.committed().read() + 1; index <= committed; ++index) {
    const BatchView batch = context_.pool.view(index);
    if (!is_verdict(batch)) [[likely]]
      continue;

    verdict_batch_ = index;
    const std::optional<Skip> skip = skipped_by(batch);
    if (skip) std::erase(skips_.unrecorded, *skip);

    if (is_waiting() && index > wait_.handled_batch) {
      unhandled_.push_back({index, skip});
    } else if (skip) {
      adopt(*skip);
    }
  }
}

void Verdicts::act() {
  while (!unhandled_.empty()) {
    const auto [batch, skip] = unhandled_.front();
    LOCKSTEP_ASSERT(batch <= context_.pool.committed().read(), "a member must act only on a committed verdict");
    unhandled_.pop_front();
    if (skip) adopt(*skip);
    // A start may have found the skip only in the journal. The next one enters its epoch only if it has a file.
    if (skip && skip->history_break.exists()) note_stored(store_skip(context_.disk, context_.directory, *skip));
    if (context_.state.failed() || !is_waiting() || batch <= wait_.handled_batch) continue;

    const bool ends_wait = skip || !options_.is_halted;
    note_stored(file_->note_verdict(batch, ends_wait, skip.has_value()));
    if (!ends_wait || options_.is_fenced) continue;

    if (!skip) log(LogLevel::warning, "cluster", "batch {} has the verdict to retry; replaying the journal", batch);
    reopen_at_ms_ = context_.state.now_ms() + reopen_delay_ms;
  }
}

/// Stores a skip that has committed, and passes it on to the peers.
void Verdicts::adopt(const Skip& skip) {
  if (std::ranges::count(skips_.all, skip) != 0 || context_.state.failed()) return;

  // A member that has pruned the skipped batch may still have its old results.
  if (skip.history_break.exists() && on_break_) on_break_(skip);
  if (is_known(skip) || context_.state.failed()) return;
  if (const auto stored = store_skip(context_.disk, context_.directory, skip); !stored)
    return context_.state.fail_with(stored.error());

  log(LogLevel::warning, "cluster", "the cluster skips invocation {}; replaying the journal without it",
      skip.invocation.text());
  skips_.all.push_back(skip);
  for (const consensus::NodeId peer : context_.peers.connected())
    context_.peers.send(peer, PeerFrameKind::skip, skip.bytes());

  // The executors read the skips only at startup, so they must not receive another batch.
  if (!context_.is_log_only) context_.state.request_reopening();
  // The skip may have removed the cause of a halt, even if its record does not end the wait.
  if (options_.is_halted) reopen_at_ms_ = context_.state.now_ms() + reopen_delay_ms;
}

/// Returns true if this member has the skip, or will never execute a batch that it affects.
bool Verdicts::is_known(const Skip& skip) const {
  return skip.end_batch() < skips_.first_batch || std::ranges::count(skips_.all, skip) != 0;
}

int Verdicts::append_uncopied_skips() {
  if (!context_.leadership.sequencing.load(std::memory_order_relaxed)) return 0;

  int sealed = 0;
  for (std::vector<Skip>& uncopied = skips_.unrecorded; !uncopied.empty(); ++sealed) {
    // The range may include batches that a crash has lost. Fill it, so that new requests come after it.
    const std::uint64_t end_batch = std::max(uncopied.front().end_batch(), uncopied.front().history_break.last_batch);
    const bool must_fill = context_.sequencer.end().index < end_batch;
    if (!(must_fill ? context_.sequencer.seal_checkpoint() : context_.sequencer.seal_verdict(&uncopied.front())))
      return sealed;
    if (!must_fill) uncopied.erase(uncopied.begin());
  }
  has_uncopied_skips_ = false;
  return sealed;
}

/// The hard state that lists a snapshot must also have the effect of the skip and unban records before that snapshot.
void Verdicts::update_hard_state() {
  if (skips_.all.empty() || has_uncopied_skips_ || context_.is_log_only || context_.state.has_ended()) return;

  RecordedSkips recorded;
  if (const std::vector<InvocationId> unbanned = bans_.unbanned(); unbanned.size() <= recorded.unbanned.size()) {
    std::ranges::copy(unbanned, recorded.unbanned.begin());
    recorded.last_batch = skips_.all.back().invocation.batch;
  }
  context_.writer.maintenance().set_recorded_skips(recorded);
}

// The operator's requests.

std::future<SkipAnswer> Verdicts::request(const InvocationId& id, bool is_confirmed, const OperatorName& ordered_by) {
  Request request{id, is_confirmed, ordered_by};
  auto outcome = request.outcome.get_future();

  const std::lock_guard guard(mutex_);
  if (is_busy_.exchange(true, std::memory_order_relaxed)) {
    request.outcome.set_value({fail(ErrorCode::busy, "another skip request is in progress; try again")});
  } else {
    next_request_ = std::move(request);
  }
  return outcome;
}

void Verdicts::serve_request() {
  if (!request_) {
    const std::lock_guard guard(mutex_);
    request_ = std::exchange(next_request_, std::nullopt);
    request_->began_ms = context_.state.now_ms();
  }

  auto outcome = try_request(*request_);
  if (!outcome) return;
  if (context_.state.failed()) outcome = std::unexpected(context_.state.failure());

  request_->outcome.set_value({std::move(*outcome), request_->needs_confirmation});
  request_.reset();
  is_busy_.store(false, std::memory_order_relaxed);
}

/// An earlier skip may have renumbered the batch, and may then have the same ID as the present crash.
const Skip* Verdicts::find_decided(const InvocationId& id) const {
  const std::optional<Crash>& crash = options_.crash;
  const bool has_crashed_there = crash && crash->invocation.id == id;
  const auto found = std::ranges::find_if(skips_.all, [&](const Skip& skip) {
    return has_crashed_there ? skip.names(id, crash->delivery) : skip.invocation == id;
  });
  return found == skips_.all.end() ? nullptr : &*found;
}

/// Returns nullopt while the request must wait. Meanwhile, own_report() proposes the skip to the leader.
std::optional<Result<Skip>> Verdicts::try_request(Request& request) {
  const InvocationId& id = request.id;
  const std::optional<Crash>& crash = options_.crash;
  if (const Skip* const decided = find_decided(id)) return *decided;
  if (!crash || crash->invocation.id != id)
    return fail(ErrorCode::usage,
                fmt::format("no crash is recorded for invocation {}; {}", id.text(),
                            crash ? "the node has halted at " + crash->invocation.id.text()
                                  : "ask a halted member, or stop the members and pass --data for each of them"));

  const ClusterEvidence known = evidence();
  if (const ClusterEvidence::Member* const executor = known.find_executor_of(id.batch))
    return fail(ErrorCode::usage,
                fmt::format("cannot skip invocation {}: node {} has executed it; fix the halted "
                            "members, stop them and run `lockstep recover unfence --data DIR` on each",
                            id.text(), executor->id));

  if (context_.is_standalone) {
    const std::uint64_t first_unseen = file_->first_unseen(0);
    if (first_unseen > id.batch && !request.is_confirmed) return explain_refusal(known);

    Skip skip = options_.choice.by_operator(request.ordered_by).within(first_unseen, known.last_batch);
    if (!skip.has_only_id()) skip.time_ns = context_.clock.wall_ns();
    if (first_unseen > id.batch) skip.history_break = break_of(skip);
    adopt(skip);
    return skip;
  }

  const std::uint64_t waited_ms = context_.state.now_ms() - request.began_ms;
  const auto has_reported = [](const ClusterEvidence::Member& member) { return member.report.has_value(); };
  if (waited_ms >= request_patience_ms || std::ranges::all_of(known.members, has_reported))
    request.is_ordered = request.is_confirmed;

  const bool may_commit = request.is_confirmed && known.has_majority();
  if (waited_ms < (may_commit ? request_timeout_ms : request_patience_ms)) return std::nullopt;
  return explain_refusal(known);
}

std::unexpected<Error> Verdicts::explain_refusal(const ClusterEvidence& evidence) {
  const InvocationId& id = request_->id;
  std::vector<std::string> silent;
  std::vector<std::string> unsure;
  for (const ClusterEvidence::Member& member : evidence.members) {
    if (!member.report) silent.push_back(fmt::format("node {}", member.id));
    if (member.report && evidence.may_have_released(member, id.batch))
      unsure.push_back(fmt::format("node {}", member.id));
  }

  if (!evidence.has_majority())
    return fail(ErrorCode::incomplete,
                fmt::format("{} did not reply; start at least a majority of the voters", join(silent, " and ")));
  const bool is_allowed = judge(evidence).kind == CrashVerdict::Kind::skip;
  if (request_->is_confirmed || is_allowed || (silent.empty() && unsure.empty()))
    return fail(ErrorCode::busy, "the members have not committed the skip yet; run the command again");

  request_->needs_confirmation = true;
  const Skip skip = options_.choice.by_operator().within(no_unseen_batch, evidence.last_batch);
  const std::string coverage = fmt::format("; the skip {}", effect_of(skip));
  if (silent.empty()) return needs_confirmation(id, join(unsure, " and ") + " cannot rule that out" + coverage);
  return fail(ErrorCode::incomplete,
              needs_confirmation(id, join(silent, " and ") + " did not reply" + coverage).error().message);
}

}  // namespace lockstep::cluster
