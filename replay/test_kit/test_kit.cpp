// SPDX-License-Identifier: Apache-2.0
#include <fmt/format.h>

#include <algorithm>
#include <cstdio>
#include <cstdlib>
#include <cstring>
#include <exception>
#include <memory>
#include <optional>
#include <set>
#include <string>
#include <vector>

#include "base/clock.hpp"
#include "journal/disk/posix_disk.hpp"
#include "journal/repair/skips.hpp"
#include "lockstep/test_kit.hpp"
#include "replay/checks/call_checker.hpp"
#include "replay/checks/stack_filler.hpp"
#include "replay/checks/write_checker.hpp"
#include "replay/core/data_directory.hpp"
#include "replay/core/record_printer.hpp"
#include "replay/core/recorded_roots.hpp"
#include "replay/core/replay_start.hpp"
#include "replay/core/replayer.hpp"
#include "replay/core/stored_manifest.hpp"
#include "replay/test_kit/inline_replayer.hpp"
#include "replay/test_kit/memory_journal.hpp"
#include "runtime/core/frames.hpp"
#include "runtime/executor/stream_server.hpp"
#include "runtime/storage/checkpoint_agent.hpp"
#include "runtime/storage/snapshot_agent.hpp"
#include "runtime/upgrade/state_migration.hpp"

namespace lockstep {
namespace {

/// TestInput holds everything that a TestKit has executed, so that the test can be run again: the starting state, the
/// batches and the queries. It also reads the recorded journal of TestKitOptions::journal.
///
/// Every function throws TestFailure if that journal cannot be used. Not thread-safe.
class TestInput {
 public:
  TestInput(const Application& application, const TestKitOptions& options);
  TestInput(const TestInput&) = delete;
  TestInput& operator=(const TestInput&) = delete;

  [[nodiscard]] MemoryJournal& journal() { return *journal_; }
  /// Returns a new replayer that holds the test's initial state, ready to run the first batch of journal().
  [[nodiscard]] std::unique_ptr<InlineReplayer> start(InlineReplayer::Options options);
  /// Records a query that ran after the last batch.
  void add_query(const Address& to, std::uint32_t message_type, std::span<const std::byte> payload,
                 Principal principal);

  /// Writes the state of `live` as a snapshot in `directory`, and returns the path of the file.
  [[nodiscard]] std::string save_snapshot(InlineReplayer& live, const std::string& directory);

  /// Resolves a position in the recorded journal, like DataDirectory::resolve().
  [[nodiscard]] Position find_recorded(const std::string& position) const;
  /// Appends the next recorded batch to journal() and returns it.
  [[nodiscard]] BatchView take_recorded();
  /// Compares the hashes of `live` with the recorded hash log. Returns "" if they match, and otherwise the reason.
  [[nodiscard]] std::string compare_with_recorded(InlineReplayer& live);

  /// Runs the batches again on several executors. Returns where the hashes first differ from `live`, or "".
  [[nodiscard]] std::string compare_with_rerun(InlineReplayer& live);
  /// Runs the test's input again to find which handler call made `write`, a write that bypassed the undo log, and which
  /// field it changed. Returns `write` with these details added.
  [[nodiscard]] UntrackedWrite trace_write(UntrackedWrite write);

 private:
  struct PastQuery {
    std::size_t batches = 0;  ///< Number of batches that ran before the query.
    Delivery delivery;        ///< Its payload is unset; the bytes are in the next field.
    std::vector<std::byte> payload;
  };

  [[nodiscard]] Result<void> open_recorded(const TestKitOptions& options);
  [[nodiscard]] Result<void> open_snapshot(const TestKitOptions& options);
  void require_only_recorded() const;
  [[nodiscard]] std::string first_difference();

  const Application& application_;
  std::optional<MemoryJournal> journal_;
  std::vector<PastQuery> queries_;

  // The recorded journal.
  PosixDisk disk_;
  std::optional<DataDirectory> directory_;
  ReplayStart start_;
  std::optional<JournalReader> reader_;
  std::vector<InvocationId> skips_;
  std::size_t recorded_batches_ = 0;  // Number of batches that take_recorded() has returned.
};

constexpr std::uint32_t replay_executors = 3;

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
  for (std::uint32_t i = 0; i < replay_executors; ++i) fillers.emplace_back(replayer.host(i), garbage_byte);
  return fillers;
}

TestInput::TestInput(const Application& application, const TestKitOptions& options) : application_(application) {
  if (!options.snapshot.empty()) {
    or_fail_test(open_snapshot(options));
  } else if (options.journal.empty()) {
    journal_.emplace(genesis_of(application, options), application.schema_id(),
                     options.start.time_since_epoch().count());
  } else {
    or_fail_test(open_recorded(options));
  }
}

Result<void> TestInput::open_recorded(const TestKitOptions& options) {
  const std::string& path = options.journal;
  directory_.emplace(LOCKSTEP_TRY(DataDirectory::open(disk_, path, application_)));
  if (directory_->corruption()) return std::unexpected(*directory_->corruption());
  start_ = LOCKSTEP_TRY(find_replay_start(disk_, path, directory_->first().batch));
  if (!start_.genesis) return fail(ErrorCode::incomplete, path + ": the journal is empty");
  LOCKSTEP_TRY(check_application(application_, *start_.genesis, disk_, path));
  if (!options.run_skipped) skips_ = LOCKSTEP_TRY(read_skips(disk_, path)).all;
  reader_.emplace(LOCKSTEP_TRY(JournalReader::open(disk_, path, start_.position.index + 1)));
  journal_.emplace(*start_.genesis, application_.schema_id(), start_.position);
  return {};
}

Result<void> TestInput::open_snapshot(const TestKitOptions& options) {
  if (!options.journal.empty()) return fail(ErrorCode::usage, "set either `snapshot` or `journal`, but not both");
  ReplayStart old = LOCKSTEP_TRY(start_from_snapshot(disk_, options.snapshot));
  const Limits& limits = options.limits == Limits{} ? *old.genesis : options.limits;
  Genesis genesis(limits, application_.digest(), old.genesis->cluster_seed);
  genesis.hash_secret = old.genesis->hash_secret;
  MemorySnapshot state = LOCKSTEP_TRY(MemorySnapshot::copy_of(*old.snapshot));
  const Digest root = LOCKSTEP_TRY(migrate_snapshot(state, application_, genesis)).root;
  if (LOCKSTEP_TRY(migrate_snapshot(*old.snapshot, application_, genesis, nullptr)).root != root)
    return fail(
        ErrorCode::diverged,
        options.snapshot + ": two migrations gave different states; migrate() may depend only on the old value");
  start_.snapshot.emplace(LOCKSTEP_TRY(state.reader()));
  journal_.emplace(genesis, application_.schema_id(), old.position);
  return {};
}

std::string TestInput::save_snapshot(InlineReplayer& live, const std::string& directory) {
  const SnapshotHeader header = snapshot_header_of(live.end(), {}, encode(journal_->genesis()));
  or_fail_test(disk_.make_directory(directory));
  or_fail_test(save_shards(disk_, directory, live.all_executors(), header, application_));
  return directory + "/" + snapshot_name(header.index);
}

std::unique_ptr<InlineReplayer> TestInput::start(InlineReplayer::Options options) {
  options.skips = skips_;
  auto replayer = std::make_unique<InlineReplayer>(application_, journal_->genesis(), options);
  if (start_.snapshot) or_fail_test(replayer->restore(*start_.snapshot));
  return replayer;
}

void TestInput::add_query(const Address& to, std::uint32_t message_type, std::span<const std::byte> payload,
                          Principal principal) {
  queries_.push_back(
      {journal_->size(),
       {.target = to, .message_type = message_type, .stamp_ns = journal_->end().time_ns, .principal = principal},
       {payload.begin(), payload.end()}});
}

void TestInput::require_only_recorded() const {
  if (!directory_) throw TestFailure("lockstep test kit: there is no recorded journal; set TestKitOptions::journal");
  if (journal_->size() != recorded_batches_ || journal_->last_seq() != journal_->end().seq)
    throw TestFailure("lockstep test kit: the recorded journal cannot be used after send() or advance()");
}

Position TestInput::find_recorded(const std::string& position) const {
  require_only_recorded();
  return or_fail_test(directory_->resolve(position));
}

BatchView TestInput::take_recorded() {
  const auto batch = or_fail_test(reader_->next());
  if (!batch) throw TestFailure(fmt::format("lockstep test kit: {} was truncated during the test", directory_->path()));
  if (is_only(*batch, RecordKind::activate))
    throw TestFailure(
        fmt::format("lockstep test kit: batch {} in {} upgrades the application to another release; "
                    "replay only the batches before it",
                    batch->header->index, directory_->path()));
  ++recorded_batches_;
  return journal_->copy(*batch);
}

std::string TestInput::compare_with_recorded(InlineReplayer& live) {
  require_only_recorded();
  RecordedRoots recorded(or_fail_test(read_hash_log(disk_, directory_->path())));
  Result<void> equal;
  if (start_.snapshot) equal = recorded.begin_at(checkpoint_of(start_.snapshot->header()));
  for (const Checkpoint& checkpoint : live.checkpoints())
    if (equal) equal = recorded.compare(checkpoint);
  if (equal) equal = recorded.compare_end(live.end());
  if (!equal) return equal.error().message;
  return recorded.last_equal_batch() > start_.position.index ? ""
                                                             : "the node recorded no hash for the replayed batches";
}

std::string TestInput::compare_with_rerun(InlineReplayer& live) {
  const auto again = start({.executors = replay_executors});
  const auto fillers = fill_stacks(*again);
  for (std::size_t i = 0; i < journal_->size(); ++i) again->run(journal_->batch(i));
  return again->end() == live.end() && again->checkpoints() == live.checkpoints() ? "" : first_difference();
}

/// Replays the journal twice, batch by batch, and describes the first difference.
std::string TestInput::first_difference() {
  const auto one = start({});
  const auto other = start({.executors = replay_executors});
  const StackFiller zeros(one->host(0), 0);
  const auto garbage = fill_stacks(*other);
  for (std::size_t i = 0; i < journal_->size(); ++i) {
    const BatchView batch = journal_->batch(i);
    one->run(batch);
    other->run(batch);
    const Checkpoint a = one->end();
    const Checkpoint b = other->end();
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
  return "the differing batch is unknown, because the difference did not recur in two further replays";
}

UntrackedWrite TestInput::trace_write(UntrackedWrite write) {
  const auto again = start({});
  WriteChecker checker(again->host(0), write);
  auto next = queries_.begin();
  // Run the test's input again to find the code that bypassed the write barrier. Keep only the checker's last finding,
  // because earlier writes to the same byte have already been reported.
  for (std::size_t batches = 0; batches <= journal_->size(); ++batches) {
    if (batches != 0) again->run(journal_->batch(batches - 1));
    if (checker.has_finding()) write = *checker.take_finding();
    for (; next != queries_.end() && next->batches == batches; ++next) {
      Delivery query = next->delivery;
      query.payload = next->payload;
      static_cast<void>(again->host(0).reply(query));
      if (checker.has_finding()) write = *checker.take_finding();
    }
  }
  return write;
}

constexpr std::size_t test_ring_bytes = std::size_t{2} << 20U;
constexpr int max_deferred_batches = 10'000;
constexpr RouteId client_route = route_id(0, 0, 1);

struct LinesToStderr final : LogSink {
  void write(std::string_view line) override { std::fwrite(line.data(), 1, line.size(), stderr); }
};

struct KeptTraps final : TrapSink {
  void on_trap(const TrapReport& report) override { all.push_back(report); }

  /// Returns a note for a test failure message. It describes the last trap that `request` caused or, if there is none,
  /// the most recent trap.
  [[nodiscard]] std::string note(std::optional<std::uint64_t> request) const {
    if (all.empty()) return "";
    const auto own = std::find_if(all.rbegin(), all.rend(), [&](const auto& trap) { return trap.request == request; });
    std::string line(trap_line(own != all.rend() ? *own : all.back()).text());
    line.pop_back();  // Removes the newline.
    return (own != all.rend() ? "; seq " : "; the last trap was at seq ") + line;
  }

  std::vector<TrapReport> all;
};

/// An owned copy of a reply frame.
struct Received {
  explicit Received(std::span<const std::byte> bytes) : words(new std::uint64_t[bytes.size() / 8 + 1]) {
    std::memcpy(words.get(), bytes.data(), bytes.size());
  }
  [[nodiscard]] const ReplyFrame& frame() const { return *reinterpret_cast<const ReplyFrame*>(words.get()); }
  [[nodiscard]] const std::byte* payload() const { return reinterpret_cast<const std::byte*>(&frame() + 1); }

  std::unique_ptr<std::uint64_t[]> words;
};

std::string describe(const ReplyFrame& frame) {
  switch (frame.outcome) {
    case Outcome::reply:
      return fmt::format("a {} of type {:08x}", frame.is_refusal() ? "refusal" : "message", frame.message_type);
    case Outcome::trapped:
      return fmt::format("trap {}", trap_name(static_cast<TrapKind>(frame.detail)));
    case Outcome::incomplete:
      return fmt::format("an incomplete request with trap {}", trap_name(static_cast<TrapKind>(frame.detail)));
    case Outcome::stuck:
      return fmt::format("a stuck call with trap {}", trap_name(static_cast<TrapKind>(frame.detail)));
    case Outcome::no_reply:
      return "no reply";
    case Outcome::rejected:
      return "a rejection by the client's session";
    case Outcome::session:
    case Outcome::stream_page:
    case Outcome::postponed:
      break;
  }
  return "an unexpected outcome";
}

}  // namespace

struct TestKitCore::Core {
  Core(const Application& app, const TestKitOptions& options)
      : application(app.as_release(options.release, options.retired_actors)),
        run_deferred(options.run_deferred),
        input(application, options),
        clock(journal.end().time_ns),
        replies(test_ring_bytes, effect_bytes(journal.genesis().message_bytes)),
        queries(test_ring_bytes, effect_bytes(journal.genesis().message_bytes)),
        live(input.start({.replies = &replies, .queries = &queries, .log = &log, .traps = &traps})) {
    if (options.check_calls) call_checker.emplace(live->host(0));
    if (journal.size() != 0) run(journal.batch(0));
  }

  void run(const BatchView& batch) {
    with_call_traps([&] { live->run(batch, [this] { collect(); }); });
    collect();
    check_handlers();
  }
  /// Runs the recorded batches up to `last_batch`. Keeps only the reply to the request `reply_seq`, if that is nonzero.
  void run_recorded(std::uint64_t last_batch, std::uint64_t reply_seq = 0) {
    if (last_batch < journal.end().index + (reply_seq != 0 ? 1 : 0))
      return fail(fmt::format(
          "lockstep test kit: the replay has already passed the requested position; the kit replays whole batches, and "
          "has reached seq {}",
          journal.last_seq()));
    while (journal.end().index < last_batch) {
      const BatchView batch = input.take_recorded();
      for (RecordCursor records(batch.payload); const auto record = records.next();)
        if (record->header->seq == reply_seq) await_reply(*record->header);
      clock.advance(std::max<std::int64_t>(0, batch.header->last_time_ns - clock.real_ns()));
      run(batch);
    }
  }
  void await_reply(const RecordHeader& record) {
    if (record.kind != RecordKind::message) return;
    if (!is_durable(record.session)) {
      unanswered.emplace(route_of(record.session), record.request);
    } else if (const auto* const session = live->all_executors()[0]->sessions().find(record.session)) {
      unanswered.emplace(session->route, record.request);
    }
  }
  std::uint64_t open_request() {
    unanswered.emplace(client_route, ++requests);
    return requests;
  }
  void with_call_traps(const std::function<void()>& run_handlers) const {
    catch_faults();
    const auto scope = call_checker ? std::make_optional<CallTraps>() : std::nullopt;
    run_handlers();
  }
  void check_handlers() {
    if (call_checker && call_checker->has_finding()) {
      had_finding = true;
      fail("lockstep test kit: " + call_checker->take_finding()->text());
    }
    if (checker.has_finding()) fail(take_untracked_write());
  }
  std::string take_untracked_write() {
    had_finding = true;
    return "lockstep test kit: " + input.trace_write(*checker.take_finding()).text;
  }
  /// Runs the batch that is being built, and then empty batches until no actor message is deferred to a later batch.
  /// Returns false if the test failed.
  bool run_until_delivered() {
    for (int batches = 0; batches < max_deferred_batches; ++batches) {
      run(journal.seal(clock.real_ns()));
      if (live->next_due_ns() != NextDue::messages_deferred) return true;
    }
    fail(
        fmt::format("lockstep test kit: the actors are still sending messages after {} batches; check for an endless "
                    "chain of messages, or raise limits.max_rounds",
                    max_deferred_batches));
    return false;
  }
  void run_requests() {
    if (!run_deferred) return run(journal.seal(clock.real_ns()));
    run_until_delivered();
  }
  void collect() {
    for (auto frame = replies.peek(); !frame.empty(); frame = replies.peek()) {
      // A client gets only the first result of a request.
      const auto& reply = frame_at<ReplyFrame>(frame);
      if (reply.outcome != Outcome::session && unanswered.erase({reply.route, reply.request}) != 0)
        received.emplace_back(frame);
      replies.release();
    }
  }
  void fail(const std::string& text) const {
    if (!handler) throw TestFailure(text);
    handler(text);
  }
  /// Fails the test if a node would reject the message as malformed.
  bool verified(const Address& to, std::uint32_t message_type, std::span<const std::byte> payload) const {
    const Handler* const target = application.find(to.type, message_type);
    if (target == nullptr || application.verify(*target, payload)) return true;
    fail(fmt::format("lockstep test kit: a node would reject this {} as malformed", target->message_name));
    return false;
  }
  /// Pops the oldest reply and fails the test unless it matches.
  template <class Matches>
  bool take(const std::string& expected, Matches&& matches) {
    if (received.empty()) {
      fail(fmt::format("lockstep test kit: expected {}, but no reply is left{}", expected, traps.note({})));
      return false;
    }
    taken.emplace(std::move(received.front()));
    received.pop_front();
    if (matches(taken->frame())) return true;
    fail(fmt::format("lockstep test kit: expected {}, but got {}{}", expected, describe(taken->frame()),
                     traps.note(taken->frame().request)));
    return false;
  }
  /// Reports a failure from the destructor, which must not throw.
  void fail_at_end(const std::string& text) const {
    if (handler) return handler(text);
    std::fputs((text + "\n").c_str(), stderr);
    std::abort();
  }
  void finish() {
    checker.finish();
    if (checker.has_finding()) fail_at_end(take_untracked_write());
    // Skip the determinism replay if a checker has reported an error. That replay runs without checkers, so a write
    // that bypasses the write barrier would not be reverted and could crash it.
    if (!had_finding) replay();
  }
  void replay() {
    const std::string difference = input.compare_with_rerun(*live);
    if (difference.empty()) return;
    const std::string text = fmt::format(
        "lockstep test kit: replay produced different hashes; {}. Handlers may depend only on state, the message and "
        "Context; check for addresses, globals and uninitialised memory",
        difference);
    fail_at_end(text);
  }

  const Application application;
  bool run_deferred;
  TestInput input;
  MemoryJournal& journal = input.journal();
  LinesToStderr log;
  KeptTraps traps;
  ManualClock clock;
  ByteRing replies;
  ByteRing queries;
  std::unique_ptr<InlineReplayer> live;
  WriteChecker checker{live->host(0)};
  std::optional<CallChecker> call_checker;
  bool had_finding = false;
  std::deque<Received> received;
  std::optional<Received> taken;
  std::function<void(const std::string&)> handler;
  std::uint64_t requests = 0;
  // (connection, request number) of each request that awaits a reply.
  std::set<std::pair<RouteId, std::uint64_t>> unanswered;
  bool together = false;
  Principal principal = anonymous;
  int exceptions = std::uncaught_exceptions();
};

TestKitCore::TestKitCore(const Application& application, const TestKitOptions& options)
    : core_(std::make_unique<Core>(application, options)), builder_(core_->journal.genesis().message_bytes) {}

TestKitCore::~TestKitCore() {
  // finish() replays the test to check determinism. Skip it while an exception propagates, so that it does not hide the
  // original failure.
  if (std::uncaught_exceptions() == core_->exceptions) core_->finish();
}

void TestKitCore::act_as(Principal principal) {
  core_->principal = principal;
}

void TestKitCore::send_bytes(const Address& to, std::uint32_t message_type, std::span<const std::byte> payload) {
  if (!core_->verified(to, message_type, payload)) return;
  core_->journal.add({.target = to,
                      .message_type = message_type,
                      .session = ephemeral_session(client_route),
                      .request = core_->open_request(),
                      .prefix = {core_->principal}},
                     payload, core_->clock.real_ns());
  if (!core_->together) core_->run_requests();
}

void TestKitCore::query_bytes(const Address& to, std::uint32_t message_type, std::span<const std::byte> payload) {
  if (!core_->verified(to, message_type, payload)) return;
  const QueryFrame query{.route = client_route,
                         .request = core_->open_request(),
                         .key = to.key,
                         .actor_type = to.type,
                         .message_type = message_type,
                         .principal = core_->principal};
  const std::span<const std::byte> key = to.string_key.stored();
  const std::span<std::byte> slot = core_->queries.claim(sizeof query + key.size() + payload.size());
  LOCKSTEP_ASSERT(!slot.empty(), "query must fit in the empty query ring");
  query.write(slot.data(), key, payload);
  core_->queries.publish();
  core_->with_call_traps([this] { core_->live->serve_queries(); });
  core_->collect();
  core_->input.add_query(to, message_type, payload, core_->principal);
  core_->check_handlers();
}

std::vector<TestStreamItem> TestKitCore::events_of(const Address& actor, std::string_view stream,
                                                   StreamPosition after) {
  const auto reject = [&](std::string_view reason) {
    throw TestFailure(fmt::format("lockstep test kit: cannot read the stream '{}': {}", stream, reason));
  };
  const ActorType* const type = core_->application.actor(actor.type);
  if (type == nullptr || type->find_stream(name_id(stream)) == nullptr) reject("the actor has no stream of that name");
  const JournalPosition end = core_->journal.end();
  const StreamRead read{
      .position = after, .principal = core_->principal, .stream = name_id(stream), .max_bytes = UINT32_MAX};
  StreamReader reader(core_->live->host(0));
  StreamReader::Page page;
  core_->with_call_traps([&] { page = reader.read(actor, read, {end.index, end.seq, end.time_ns}, client_route); });
  core_->check_handlers();
  if (page.header.error == wire::WireError::forbidden) reject("may_read() returned false");
  if (page.trap != TrapKind::none) reject("may_read() failed" + core_->traps.note({}));
  std::vector<TestStreamItem> items;
  if (page.header.kind != StreamItemKind::heartbeat) items.push_back({page.header.kind, page.header.start});
  for_each_page_event(page.events, [&](const PageEvent& event) {
    const std::span<const std::byte> message = event.message();
    items.push_back({StreamItemKind::event, event.position, event.message_type, {message.begin(), message.end()}});
  });
  return items;
}

void TestKitCore::abandon_stuck_calls() {
  for (const StuckCall& call : core_->live->host(0).stuck_calls().list(SIZE_MAX))
    core_->journal.add_resolve(call.actor, std::to_underlying(call.id), control::Resolution::abandon,
                               core_->clock.real_ns());
  core_->run(core_->journal.seal(core_->clock.real_ns()));
  core_->run_requests();  // The handlers run in the next batch.
}

void TestKitCore::open_batch() {
  LOCKSTEP_ASSERT(!core_->together, "TestKit::together must not be nested");
  core_->together = true;
}

void TestKitCore::close_batch() {
  core_->together = false;
  core_->run_requests();
}

const std::byte* TestKitCore::take_reply(std::uint32_t message_type, const char* name, bool is_refusal) {
  const bool is_expected =
      core_->take(fmt::format("{}{}", is_refusal ? "the refusal " : "", name), [&](const ReplyFrame& frame) {
        return frame.outcome == Outcome::reply && frame.message_type == message_type &&
               frame.is_refusal() == is_refusal;
      });
  return is_expected ? core_->taken->payload() : nullptr;
}

bool TestKitCore::expect_trap(TrapKind kind) {
  const auto detail = static_cast<std::uint32_t>(kind);
  return core_->take(fmt::format("trap {}", trap_name(kind)), [&](const ReplyFrame& frame) {
    return frame.outcome == Outcome::trapped && frame.detail == detail;
  });
}

bool TestKitCore::expect_incomplete(TrapKind kind) {
  return core_->take(fmt::format("an incomplete request with trap {}", trap_name(kind)), [&](const ReplyFrame& frame) {
    return frame.outcome == Outcome::incomplete && frame.detail == static_cast<std::uint32_t>(kind);
  });
}

bool TestKitCore::expect_stuck(TrapKind kind) {
  return core_->take(fmt::format("a stuck call with trap {}", trap_name(kind)), [&](const ReplyFrame& frame) {
    return frame.outcome == Outcome::stuck && frame.detail == static_cast<std::uint32_t>(kind);
  });
}

bool TestKitCore::expect_no_reply() {
  return core_->take("no reply", [](const ReplyFrame& frame) { return frame.outcome == Outcome::no_reply; });
}

bool TestKitCore::expect_none() {
  if (core_->received.empty()) return true;
  const ReplyFrame& next = core_->received.front().frame();
  core_->fail(fmt::format("lockstep test kit: expected no more replies, but got {}{}", describe(next),
                          core_->traps.note(next.request)));
  return false;
}

const std::vector<TrapReport>& TestKitCore::traps() const {
  return core_->traps.all;
}

bool TestKitCore::expect_no_traps() {
  if (traps().empty()) return true;
  core_->fail(fmt::format("lockstep test kit: expected no traps, but got {}{}", traps().size(), core_->traps.note({})));
  return false;
}

void TestKitCore::advance(Duration by) {
  const std::int64_t until_ns = core_->clock.real_ns() + by.count();
  // Like the sequencer, emit an empty batch whenever a timer is due or deferred messages are pending.
  for (std::int64_t due_ns = core_->live->next_due_ns(); due_ns <= until_ns; due_ns = core_->live->next_due_ns()) {
    if (due_ns > core_->clock.real_ns()) core_->clock.advance(due_ns - core_->clock.real_ns());
    if (!core_->run_until_delivered()) break;
  }
  core_->clock.advance(until_ns - core_->clock.real_ns());
}

void TestKitCore::replay_before(std::uint64_t seq) {
  core_->run_recorded(std::max<std::uint64_t>(core_->input.find_recorded(std::to_string(seq)).batch, 1) - 1);
}

void TestKitCore::replay_through(std::uint64_t seq) {
  core_->run_recorded(core_->input.find_recorded(std::to_string(seq)).batch, seq);
}

void TestKitCore::replay_through(Time time) {
  core_->run_recorded(core_->input.find_recorded(time_text(time.time_since_epoch().count())).batch);
}

void TestKitCore::replay_all() {
  core_->run_recorded(core_->input.find_recorded("end").batch);
}

bool TestKitCore::expect_recorded_hashes() {
  const std::string difference = core_->input.compare_with_recorded(*core_->live);
  if (!difference.empty()) core_->fail("lockstep test kit: expected the recorded hashes, but " + difference);
  return difference.empty();
}

StateView TestKitCore::state_of(const Address& address, const char* type) const {
  const Actor* const actor = core_->live->host(0).find(address);
  if (actor == nullptr)
    throw TestFailure(fmt::format("lockstep test kit: {} does not exist", detail::actor_name(type, address)));
  return {core_->application.manifest().states().at(type), actor->arena->image()};
}

Time TestKitCore::now() const {
  return Time(Duration(core_->clock.real_ns()));
}

Digest TestKitCore::hash() const {
  return core_->live->end().root;
}

std::string TestKitCore::save_snapshot(const std::string& directory) {
  return core_->input.save_snapshot(*core_->live, directory);
}

void TestKitCore::on_failure(std::function<void(const std::string&)> handler) {
  core_->handler = std::move(handler);
}

}  // namespace lockstep
