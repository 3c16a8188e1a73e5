// SPDX-License-Identifier: Apache-2.0
#include "test_kit/simulation.hpp"

#include <fmt/format.h>

#include <algorithm>
#include <cstring>
#include <deque>

#include "base/log.hpp"
#include "base/text.hpp"
#include "history/history.hpp"
#include "journal/repair/skips.hpp"
#include "replay/checks/stack_filler.hpp"
#include "replay/core/recorded_roots.hpp"
#include "replay/core/snapshot_check.hpp"
#include "replay/core/stored_manifest.hpp"
#include "replay/debugger/migration_difference.hpp"
#include "runtime/executor/diagnostics/trap_reporter.hpp"
#include "runtime/executor/executor.hpp"
#include "runtime/executor/indexes/stuck_handlers.hpp"
#include "runtime/queries/query_server.hpp"
#include "runtime/storage/checkpoint_agent.hpp"
#include "runtime/storage/snapshot_agent.hpp"
#include "runtime/upgrade/state_migration.hpp"

namespace lockstep {
namespace {

constexpr int max_deferred_batches = 10'000;

std::uint32_t replay_executors(const Application& application) {
  return application.has_transactions() ? 1 : 3;
}

template <class T>
T or_fail_test(Result<T> result) {
  if (!result) throw TestFailure("lockstep test kit: " + result.error().message);
  return take_value(result);
}

Genesis genesis_of(const Application& application, const TestKitOptions& options) {
  Genesis genesis(options.limits, application.digest(), options.seed);
  or_fail_test(validate(genesis));
  // Use more frequent checkpoints than a node does, so that even a short test compares some intermediate states.
  if (genesis.checkpoint_interval == Limits{}.checkpoint_interval) genesis.checkpoint_interval = 16;
  return genesis;
}

/// Fills each handler's stack with garbage, so that reading an uninitialised variable gives a different result than in
/// the first run.
std::deque<StackFiller> fill_stacks(InlineReplayer& replayer) {
  std::deque<StackFiller> fillers;
  for (const auto& executor : replayer.all_executors())
    fillers.emplace_back(HostHandle(executor->host()), garbage_byte);
  return fillers;
}

/// Removes that garbage when it ends. The first run of the next test would otherwise find the same values.
struct StackCleaner {
  [[gnu::noinline, gnu::no_sanitize_address]] ~StackCleaner() {
    char unused[128U << 10U];
    ::explicit_bzero(unused, sizeof unused);
  }
};

std::deque<QuarantineObserver> quarantine_handlers(InlineReplayer& replayer) {
  std::deque<QuarantineObserver> observers;
  for (const auto& executor : replayer.all_executors()) observers.emplace_back(HostHandle(executor->host()));
  return observers;
}

}  // namespace

Simulation::Simulation(const Application& application, const TestKitOptions& options, const InlineReplayer::Options& io)
    : application_(application) {
  if (!options.snapshot.empty()) {
    or_fail_test(open_snapshot(options));
  } else if (options.journal.empty()) {
    journal_.emplace(genesis_of(application, options), application.schema_id(),
                     options.start.time_since_epoch().count());
  } else {
    or_fail_test(open_recorded(options));
  }
  now_ns_ = journal_->end().time_ns;
  node_ = start({.replies = io.replies, .queries = io.queries, .log = io.log});
  if (has_invariants(application)) invariants_.emplace(application, node_->host(0));
}

Simulation::Simulation(const Application& application, const SavedState& saved)
    : application_(application), failing_calls_(saved.failing_calls), now_ns_(saved.now_ns), session_(saved.session) {
  journal_.emplace(saved.genesis, application.schema_id(), saved.node.position);
  node_ = start({});
  or_fail_test(node_->restore(saved.node));
  if (has_invariants(application)) invariants_.emplace(application, node_->host(0));
}

/// Returns the first available state of the newest release that this program runs, or else of the newest one.
Result<Position> Simulation::default_start() const {
  const DataDirectory& whole = history_->directory();
  const auto is_own = [this](const Release& each) { return each.is_run_by(application_); };
  const auto own = std::ranges::find_last_if(whole.releases(), is_own);
  const Release& release = own.empty() ? whole.release() : own.front();

  const bool has_first_state = whole.has_state(release, release.first_batch()) || history_->first_state(release);
  if (has_first_state && release.first_batch() > whole.first().batch) return Position::after(release.start->position);
  return LOCKSTEP_TRY(whole.only(release)).first();
}

Result<void> Simulation::open_recorded(const TestKitOptions& options) {
  const BackupPart wanted{options.from.empty() ? "start" : options.from, ""};
  history_ = LOCKSTEP_TRY(History::open(options.journal, wanted, {.application = &application_}));
  const DataDirectory& whole = history_->directory();
  const std::string& path = whole.path();

  const Position from = LOCKSTEP_TRY(options.from.empty() ? default_start() : whole.resolve_before(options.from));
  directory_.emplace(LOCKSTEP_TRY(whole.replayable_at(from)));
  if (directory_->corruption()) return std::unexpected(*directory_->corruption());
  if (whole.releases().size() > 1)
    log(LogLevel::warning, "replay", "{}: the test covers only release {}, up to seq {}; set `from` to choose another",
        options.journal, directory_->release().genesis.release, directory_->last().seq);
  const auto breaks = LOCKSTEP_TRY(history_->breaks_in(HistorySpan::between(from, directory_->last())));
  for (const KnownBreak& known : breaks) log(LogLevel::warning, "replay", "{}: {}", options.journal, known.text());

  const std::string& computed = directory_->start_file();
  start_ = LOCKSTEP_TRY(computed.empty() ? find_replay_start(disk_, path, from.completed_batch())
                                         : start_from_snapshot(disk_, computed));
  if (!start_.genesis) return fail(ErrorCode::incomplete, path + ": the journal is empty");
  if (!options.run_skipped) skips_ = LOCKSTEP_TRY(read_skips(disk_, path)).all;
  if (start_.snapshot) LOCKSTEP_TRY(check_snapshot_structure(disk_, start_.snapshot->path(), &application_));
  if (start_.genesis->application != application_.digest()) LOCKSTEP_TRY(migrate_recorded());
  reader_.emplace(LOCKSTEP_TRY(JournalReader::open(disk_, path, start_.position.index + 1)));
  journal_.emplace(*start_.genesis, application_.schema_id(), start_.position);
  return {};
}

Result<void> Simulation::open_snapshot(const TestKitOptions& options) {
  if (!options.journal.empty()) return fail(ErrorCode::usage, "set either `snapshot` or `journal`, but not both");
  ReplayStart old = LOCKSTEP_TRY(start_from_snapshot(disk_, options.snapshot));
  LOCKSTEP_TRY(check_snapshot_structure(disk_, options.snapshot, &application_));
  const Limits& limits = options.limits == Limits{} ? *old.genesis : options.limits;
  Genesis genesis(limits, application_.digest(), old.genesis->cluster_seed);
  genesis.hash_secret = old.genesis->hash_secret;
  LOCKSTEP_TRY(migrate(*old.snapshot, genesis, PlanScope::upgrade));
  journal_.emplace(genesis, application_.schema_id(), old.position);
  return {};
}

/// Moves the start of a journal that an earlier release has recorded to this program.
Result<void> Simulation::migrate_recorded() {
  const Genesis old = *start_.genesis;
  const Manifest manifest = LOCKSTEP_TRY(read_manifest(disk_, directory_->path(), old));
  const auto is_actor = [](const SnapshotArena& arena) { return arena.actor_type != 0; };
  const bool has_actors = start_.snapshot && std::ranges::any_of(start_.snapshot->arenas(), is_actor);
  const PlanScope scope = has_actors ? PlanScope::incident : PlanScope::incident_without_actors;
  const UpgradePlan plan = plan_upgrade(manifest, application_, old.history, scope);
  if (!plan.is_compatible())
    return fail(ErrorCode::incompatible,
                fmt::format("{}: cannot migrate from release {} to release {}:\n  {}", directory_->path(), plan.from,
                            plan.to, join(plan.problems, "\n  ")));
  if (has_actors && plan.to > plan.from + 1)
    log(LogLevel::warning, "replay",
        "{}: migrating from release {} to release {}, without any hooks that were deleted since", directory_->path(),
        plan.from, plan.to);

  is_migrated_ = true;
  start_.genesis->application = application_.digest();
  if (!start_.snapshot) return {};
  SnapshotReader recorded = *std::exchange(start_.snapshot, std::nullopt);
  return migrate(recorded, *start_.genesis, scope);
}

/// Makes the migration of `old` the initial state. Runs it twice, to find a nondeterministic hook.
Result<void> Simulation::migrate(SnapshotReader& old, const Genesis& genesis, PlanScope scope) {
  MemorySnapshot state = LOCKSTEP_TRY(MemorySnapshot::copy_of(old));
  const Digest root =
      LOCKSTEP_TRY(migrate_snapshot(state, application_, genesis, MigrationOrder::forward, {scope})).root;
  const Digest second_root = LOCKSTEP_TRY(migrate_snapshot(old, application_, genesis, nullptr, {}, {scope})).root;
  const auto find_difference = [&] { return find_migration_difference(old, application_, genesis, state, {scope}); };
  LOCKSTEP_TRY(require_same_migration(root, second_root, find_difference));

  start_.snapshot.emplace(LOCKSTEP_TRY(state.reader()));
  return {};
}

std::unique_ptr<InlineReplayer> Simulation::start(InlineReplayer::Options options) {
  options.skips = skips_;
  auto replayer = std::make_unique<InlineReplayer>(application_, journal_->genesis(), options);
  if (start_.snapshot) or_fail_test(replayer->restore(*start_.snapshot));
  return replayer;
}

void Simulation::record_to(const std::string& path, std::uint32_t max_batch_bytes) {
  recorder_.emplace(
      or_fail_test(JournalRecorder::create(disk_, path, application_, journal_->genesis(), *node_, max_batch_bytes)));
}

void Simulation::begin(Listener& listener, bool checks_writes, bool checks_calls, bool checks_hosted) {
  listener_ = &listener;
  node_->host(0).traps().report_to(&listener);
  node_->all_executors()[0]->observe_deliveries(this);
  if (checks_writes) write_checker_.emplace(node_->host(0));
  if (checks_calls) call_checker_.emplace(node_->host(0));
  if (checks_hosted && application_.has_hosted_objects())
    hosted_checker_.emplace(node_->host(0),
                            HostedChecker::Options{.checks_saves = true,
                                                   .checks_rebuilds = checks_writes,
                                                   .watcher = call_checker_ ? &*call_checker_ : nullptr});
  if (has_address_sanitizer()) quarantine_.emplace(node_->host(0));
  if (journal_->size() != 0) return run(journal_->batch(0));
  if (start_.snapshot) check_invariants();
}

// Running.

void Simulation::run_upgrades() {
  while (node_->host(0).queued_upgrades() != 0)
    if (!run_until_delivered()) return;
}

void Simulation::add_request(const Address& to, std::uint32_t message_type, std::span<const std::byte> payload,
                             Principal principal, std::uint64_t request) {
  journal_->add({.target = to,
                 .message_type = message_type,
                 .requester = session_ != 0 ? Requester::of_session(session_) : Requester::of_connection(client),
                 .request = request,
                 .ack_distance = session_ != 0 ? static_cast<std::uint32_t>(request - oldest_request(request)) : 0,
                 .prefix = {principal}},
                payload, now_ns_);
}

/// Returns the number of the oldest request that may have no reply yet, as far as the reply window reaches.
std::uint64_t Simulation::oldest_request(std::uint64_t request) {
  if (!has_open_batch() && node_->next_due_ns() != NextDue::messages_deferred) oldest_request_ = request;
  return std::max(oldest_request_,
                  request - std::min<std::uint64_t>(request - 1, journal_->genesis().reply_window - 1));
}

Principal Simulation::relay_principal() const {
  if (const ActorType* const type = application_.actor(detail::link_type)) return type->relay;
  throw TestFailure("lockstep test kit: a relay needs a GroupLink among the actor types of each TestKit");
}

std::vector<std::byte> Simulation::query_link(std::string_view group, const link::Receipt* destination) {
  flatbuffers::FlatBufferBuilder request;
  request.Finish(link::CreateFetch(request, destination));
  const auto payload = std::as_bytes(std::span(request.GetBufferPointer(), request.GetSize()));
  std::vector<std::byte> delivery;
  run_query(detail::link_to(group), message_id<link::Fetch>, payload, relay_principal(), [&](const Delivery& query) {
    const EffectHeader& reply = node_->query_server(0).runner().reply(query);
    if (reply.message_type == message_id<link::Deliver>)
      delivery.assign(reply.payload().begin(), reply.payload().end());
  });
  if (!delivery.empty()) return delivery;
  throw TestFailure(
      fmt::format("lockstep test kit: the link to '{}' has stopped; check that this is a valid name, and "
                  "that both groups start from the same time",
                  group));
}

std::vector<std::byte> Simulation::fetch_from(Simulation& source, std::string_view from, std::string_view to) {
  const link::Receipt receipt = *decode<link::Deliver>(query_link(from, nullptr).data()).source();
  std::vector<std::byte> fetched = source.query_link(to, &receipt);
  const auto& delivery = decode<link::Deliver>(fetched.data());
  if (!detail::has_entries(delivery) && !detail::has_news_for(receipt, delivery)) fetched.clear();
  return fetched;
}

void Simulation::add_delivery(std::string_view from, std::span<const std::byte> delivery, std::uint64_t request) {
  now_ns_ = std::max(now_ns_, decode<link::Deliver>(delivery.data()).source()->time_ns());
  const std::uint64_t session = std::exchange(session_, 0);
  add_request(detail::link_to(from), message_id<link::Deliver>, delivery, relay_principal(), request);
  session_ = session;
}

std::uint64_t Simulation::open_session() {
  return session_ = journal_->add_session_open(0, client, now_ns_);
}

void Simulation::end_session(std::uint64_t session) {
  journal_->add_session_close(session, RouteId::none, now_ns_);
  if (session_ == session) session_ = 0;
}

void Simulation::run_query(const Address& to, std::uint32_t message_type, std::span<const std::byte> payload,
                           Principal principal, const std::function<void(const Delivery&)>& serve) {
  Delivery query{
      .target = to, .message_type = message_type, .stamp_ns = journal_->end().time_ns, .principal = principal};
  queries_.push_back({journal_->size(), query, {payload.begin(), payload.end()}});
  query.payload = queries_.back().payload;
  run_checked([&] { serve(query); });
}

void Simulation::run_checked(const std::function<void()>& code) {
  if (write_checker_) catch_faults();  // A test framework may have installed its own signal handlers.
  {
    const auto scope = call_checker_ ? std::make_optional<CallTraps>() : std::nullopt;
    code();
  }
  listener_->take_replies();
  if (call_checker_ && call_checker_->has_finding()) {
    has_unsafe_handler_ = true;
    listener_->on_fault(Fault::forbidden_call, "", call_checker_->take_finding()->text());
  }
  if (write_checker_ && write_checker_->has_finding()) {
    has_unsafe_handler_ = true;
    listener_->on_fault(Fault::untracked_write, "", trace_write(*write_checker_->take_finding()).text);
  }
  if (const auto finding = hosted_checker_ ? hosted_checker_->take_finding() : std::nullopt) {
    has_unsafe_handler_ = true;
    listener_->on_fault(fault_of(*finding), "", finding->text());
  }
}

std::optional<Simulation::Finding> Simulation::check_hosted_objects() {
  if (!hosted_checker_ || has_unsafe_handler_) return std::nullopt;
  if (write_checker_) catch_faults();
  {
    const auto scope = call_checker_ ? std::make_optional<CallTraps>() : std::nullopt;
    hosted_checker_->finish();
  }
  std::optional<Finding> found;
  if (const auto call = call_checker_ ? call_checker_->take_finding() : std::nullopt) {
    found = Finding{Fault::forbidden_call, call->text()};
  } else if (const auto hosted = hosted_checker_->take_finding()) {
    found = Finding{fault_of(*hosted), hosted->text()};
  }
  has_unsafe_handler_ = found.has_value();
  return found;
}

Simulation::Fault Simulation::fault_of(const HostedFinding& finding) {
  if (finding.kind == HostedFinding::Kind::other_rebuild) return Fault::other_rebuild;
  if (finding.kind == HostedFinding::Kind::lossy_save) return Fault::lossy_save;
  if (finding.kind == HostedFinding::Kind::wrong_undo) return Fault::wrong_undo;
  return finding.kind == HostedFinding::Kind::no_room ? Fault::no_room_to_save : Fault::failed_save;
}

void Simulation::run(const BatchView& batch) {
  if (recorder_) or_fail_test(recorder_->append(batch));
  run_checked([&] { node_->run(batch, [this] { listener_->take_replies(); }); });
  if (invariants_ && saves_objects(batch)) invariants_->note_saves();
  if (batch.header->index != 1) check_invariants();
}

void Simulation::check_invariants() {
  if (!invariants_ || has_violated_) return;
  invariants_->note_time(now_ns_);
  if (!violation_) violation_ = invariants_->check();
  const bool is_idle =
      node_->next_due_ns() != NextDue::messages_deferred && node_->host(0).stuck_handlers().calls() == 0;
  if (!violation_ && is_idle) violation_ = invariants_->check_idle();
  if (!violation_) return;
  has_violated_ = true;
  const std::string place =
      violating_handler_.id.is_valid()
          ? fmt::to_string(describe_invocation(application_, violating_handler_, true, violating_key_))
          : fmt::format("batch {}", journal_->end().index);
  listener_->on_fault(Fault::invariant, violation_->invariant,
                      fmt::format("after {}, {} does not hold{}{}", place, violation_->subject(),
                                  violation_->detail.empty() ? "" : ": ", violation_->detail));
}

void Simulation::begin_delivery(const ObservedDelivery& observed) {
  if (observed.delivery.role == MessageRole::call && failing_calls_.extract(observed.delivery.message_type)) {
    observed.host.get().monitor().add_skip(observed.id);
    skips_.push_back({observed.id});
    if (recorder_) or_fail_test(recorder_->add_skip(observed.id));
  }
  listener_->begin_delivery(observed);
}

void Simulation::end_delivery(const ObservedDelivery& observed, std::span<const std::byte> effects) {
  listener_->end_delivery(observed, effects);
  if (!invariants_ || violation_ || !has_committed(effects)) return;
  const Delivery& delivery = observed.delivery;
  invariants_->note_commit(delivery);
  violation_ = invariants_->check();
  if (!violation_) return;
  violating_handler_ = observed.host.get().invocation();
  violating_key_ = delivery.target.string_key;
  if (delivery.requester.is_none()) violating_handler_.cause_seq = 0;
}

bool Simulation::run_until_delivered() {
  for (int batches = 0; batches < max_deferred_batches; ++batches) {
    run_batch();
    if (node_->next_due_ns() != NextDue::messages_deferred) return true;
  }
  listener_->on_fault(Fault::endless_messages, "",
                      fmt::format("the actors are still sending messages after {} batches; check for an endless chain "
                                  "of messages, or raise limits.max_rounds",
                                  max_deferred_batches));
  return false;
}

void Simulation::advance(std::int64_t by_ns, std::uint64_t max_deadlines) {
  const std::int64_t until_ns = now_ns_ + by_ns;
  for (std::int64_t due_ns = node_->next_due_ns(); due_ns <= until_ns; due_ns = node_->next_due_ns()) {
    if (max_deadlines-- == 0) return;
    now_ns_ = std::max(now_ns_, due_ns);
    if (!run_until_delivered()) break;
  }
  now_ns_ = until_ns;
  if (journal_->end().index > 1) check_invariants();
}

std::vector<InvariantCount> Simulation::invariant_counts() const {
  return invariants_ ? invariants_->counts() : std::vector<InvariantCount>();
}

void Simulation::save_objects() {
  if (!has_open_batch() && !node_->host(0).unsaved_actors().empty()) run(journal_->seal_saving_checkpoint());
}

std::string Simulation::save_snapshot(const std::string& directory) {
  save_objects();
  const SnapshotHeader header = snapshot_header_of(node_->end(), {}, encode(journal_->genesis()));
  or_fail_test(disk_.make_directory(directory));
  or_fail_test(save_shards(disk_, directory, node_->all_executors(), header, application_));
  return directory + "/" + snapshot_name(header.index);
}

// A recorded journal.

void Simulation::require_only_recorded() const {
  if (!directory_) throw TestFailure("lockstep test kit: there is no recorded journal; set TestKitOptions::journal");
  if (journal_->size() != recorded_batches_ || has_open_batch())
    throw TestFailure("lockstep test kit: the recorded journal cannot be used after send() or advance()");
}

Position Simulation::find_recorded(const std::string& position) const {
  require_only_recorded();
  return or_fail_test(directory_->resolve(position));
}

void Simulation::run_recorded(const std::function<void(const BatchView&)>& inspect) {
  const auto batch = or_fail_test(reader_->next());
  if (!batch) throw TestFailure(fmt::format("lockstep test kit: {} was truncated during the test", directory_->path()));
  if (is_only(*batch, RecordKind::activate))
    throw TestFailure(
        fmt::format("lockstep test kit: batch {} in {} upgrades the application to another release; "
                    "replay only the batches before it",
                    batch->header->index, directory_->path()));
  ++recorded_batches_;
  const BatchView copy = journal_->copy(*batch);
  inspect(copy);
  now_ns_ = std::max(now_ns_, copy.header->last_time_ns);
  run(copy);
}

std::string Simulation::compare_with_recorded() {
  require_only_recorded();
  if (is_migrated_) return "another release has recorded them, so they cannot be compared";
  RecordedRoots recorded(or_fail_test(read_hash_log(disk_, directory_->path())));
  Result<void> equal;
  if (start_.snapshot) equal = recorded.begin_at(checkpoint_of(start_.snapshot->header()));
  for (const Checkpoint& checkpoint : node_->checkpoints())
    if (equal) equal = recorded.compare(checkpoint);
  if (equal) equal = recorded.compare_end(node_->end());
  if (!equal) return equal.error().message;
  return recorded.last_equal_batch() > start_.position.index ? ""
                                                             : "the node recorded no hash for the replayed batches";
}

// Running the input again.

std::string Simulation::find_untracked_write() {
  if (!write_checker_) return "";
  write_checker_->finish();
  if (!write_checker_->has_finding()) return "";
  has_unsafe_handler_ = true;
  return trace_write(*write_checker_->take_finding()).text;
}

std::string Simulation::compare_with_rerun() {
  // The second run has no checkers, so an untracked write would not be reverted and could crash it.
  if (has_unsafe_handler_) return "";

  const StackCleaner cleaner;
  const auto again = start({.executors = replay_executors(application_)});
  const auto evictors = evict_often(*again);
  const auto quarantines = has_address_sanitizer() ? std::deque<QuarantineObserver>() : quarantine_handlers(*again);
  const auto fillers = fill_stacks(*again);
  for (std::size_t i = 0; i < journal_->size(); ++i) again->run(journal_->batch(i));
  if (again->end() == node_->end() && again->checkpoints() == node_->checkpoints()) return "";
  return "replay produced different hashes; " + explain_difference();
}

/// Replays the journal under one variation at a time, to find the one that changes a result.
std::string Simulation::explain_difference() {
  const auto varied_difference = [this] {
    const auto one = start({});
    const auto other = start({.executors = replay_executors(application_)});
    const StackFiller zeros(one->host(0), 0);
    const auto evictors = evict_often(*other);
    const auto garbage = fill_stacks(*other);
    return first_difference(*one, *other);
  };
  const auto quarantined_difference = [this] {
    const auto one = start({});
    const auto other = start({});
    const QuarantineObserver quarantine(other->host(0));
    const StackFiller zeros(one->host(0), 0);
    const StackFiller other_zeros(other->host(0), 0);
    return first_difference(*one, *other);
  };

  std::string where = varied_difference();
  if (where.empty()) {
    if (const std::string batch = quarantined_difference(); !batch.empty())
      return fmt::format(
          "{}. A handler uses an invalidated reference, iterator or view; copy the value before its container "
          "changes{}",
          batch, has_address_sanitizer() ? "" : ", and build with -fsanitize=address to find the line");
    where = "the differing batch is unknown, because the difference did not recur in further replays";
  }
  return fmt::format(
      "{}. Handlers may depend only on state, the message and Context; check for addresses, globals and uninitialised "
      "memory{}",
      where, hosted_checker_ ? ", and for a hosted object that changes outside apply() or whose save loses data" : "");
}

/// Makes the handlers of a second run use rebuilt objects.
std::deque<HostedChecker> Simulation::evict_often(InlineReplayer& replayer) const {
  std::deque<HostedChecker> evictors;
  for (const auto& executor : replayer.all_executors())
    if (hosted_checker_) evictors.emplace_back(HostHandle(executor->host()), HostedChecker::Options{.evicts = true});
  return evictors;
}

/// Runs the journal on two new replayers, batch by batch. Describes the first difference, or returns "".
std::string Simulation::first_difference(InlineReplayer& one, InlineReplayer& other) {
  for (std::size_t i = 0; i < journal_->size(); ++i) {
    const BatchView batch = journal_->batch(i);
    one.run(batch);
    other.run(batch);
    const Checkpoint a = one.end();
    const Checkpoint b = other.end();
    if (a == b) continue;
    std::string where = fmt::format("the difference appears first in batch {}, {}", batch.header->index,
                                    a.root != b.root ? "in state" : "only in the handlers' output");
    RecordCursor records(batch.payload);
    while (const auto record = records.next()) {
      where += fmt::format(", seq {} {} to key {}", record->header->seq,
                           application_.message_name(record->header->message_type),
                           detail::PrintedKey(record_target(*record->header)).view());
    }
    return where;
  }
  return "";
}

/// Runs the input again to find which handler made `write` and which field it changed, and adds these details.
UntrackedWrite Simulation::trace_write(UntrackedWrite write) {
  const std::uint64_t suspected_seq = write.seq;
  write = watch_write(std::move(write));
  return write.seq == suspected_seq ? write : watch_write(std::move(write));  // The source line needs the right seq.
}

UntrackedWrite Simulation::watch_write(UntrackedWrite write) {
  const auto again = start({});
  WriteChecker checker(again->host(0), write);
  auto next = queries_.begin();
  // Keep only the checker's last finding, because earlier writes to the same byte have already been reported.
  for (std::size_t batches = 0; batches <= journal_->size(); ++batches) {
    if (batches != 0) again->run(journal_->batch(batches - 1));
    if (checker.has_finding()) write = *checker.take_finding();
    for (; next != queries_.end() && next->batches == batches; ++next) {
      Delivery query = next->delivery;
      query.payload = next->payload;
      static_cast<void>(again->query_server(0).runner().reply(query));
      if (checker.has_finding()) write = *checker.take_finding();
    }
  }
  return write;
}

}  // namespace lockstep
