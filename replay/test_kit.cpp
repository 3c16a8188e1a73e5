// SPDX-License-Identifier: Apache-2.0
#include "lockstep/test_kit.hpp"

#include <fmt/format.h>

#include <algorithm>
#include <cstdio>
#include <cstdlib>
#include <cstring>
#include <exception>
#include <optional>
#include <set>

#include "base/clock.hpp"
#include "replay/inline_replayer.hpp"
#include "replay/memory_journal.hpp"
#include "replay/write_checker.hpp"
#include "runtime/core/frames.hpp"

namespace lockstep {
namespace {

constexpr std::size_t ring_bytes = std::size_t{2} << 20U;
constexpr std::uint32_t replay_executors = 3;
constexpr std::uint64_t client_session = session_number(0, 0, 1);

Genesis genesis_of(const Application& application, const TestKitOptions& options) {
  Genesis genesis(options.limits, application.digest(), options.seed);
  if (const auto valid = validate(genesis); !valid) throw TestFailure("lockstep test kit: " + valid.error().message);
  // Tests are short, so they need more frequent checkpoints than a node to compare intermediate states.
  if (genesis.checkpoint_interval == Limits{}.checkpoint_interval) genesis.checkpoint_interval = 16;
  return genesis;
}

std::int64_t ns_of(Time time) {
  return time.time_since_epoch().count();
}

struct LinesToStderr final : LogSink {
  void write(std::string_view line) override { std::fwrite(line.data(), 1, line.size(), stderr); }
};

struct KeptTraps final : TrapSink {
  void on_trap(const TrapReport& report) override { all.push_back(report); }

  /// Returns text to append to a failure: the last trap caused by `request`, or else the last trap of all.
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
      return fmt::format("a message of type {:08x}", frame.message_type);
    case Outcome::trapped:
      return fmt::format("trap {}", trap_name(static_cast<TrapKind>(frame.detail)));
    case Outcome::incomplete:
      return fmt::format("an incomplete request with trap {}", trap_name(static_cast<TrapKind>(frame.detail)));
    case Outcome::no_reply:
      return "no reply";
    case Outcome::rejected:
    case Outcome::session:
      break;  // These outcomes need a client session, which the test kit never opens.
  }
  return "an unexpected outcome";
}

/// Replays the journal twice, batch by batch, and describes the first difference.
std::string first_difference(const Application& application, const MemoryJournal& journal) {
  InlineReplayer one(application, journal.genesis(), {.executors = 1});
  InlineReplayer other(application, journal.genesis(), {.executors = replay_executors});
  for (std::size_t i = 0; i < journal.size(); ++i) {
    const BatchView batch = journal.batch(i);
    one.run(batch);
    other.run(batch);
    const Checkpoint a = one.end();
    const Checkpoint b = other.end();
    if (a == b) continue;
    std::string where =
        fmt::format("first in batch {}, {}", batch.header->index, a.root != b.root ? "in state" : "in effects only");
    RecordCursor records(batch.payload);
    while (const auto record = records.next()) {
      where += fmt::format(", seq {} {} to key {}", record->header->seq,
                           application.message_name(record->header->message_type), record->header->key);
    }
    return where;
  }
  return "two further replays, run to locate the state difference, agreed with each other";
}

/// A query, which is kept so that a test can be run again.
struct PastQuery {
  std::size_t batches = 0;  ///< Number of batches that ran before the query.
  Delivery delivery;        ///< Excludes the payload.
  std::vector<std::byte> payload;
};

/// Runs the test's input again, and returns `write` with its exact invocation and field.
UntrackedWrite trace_write(const Application& application, const MemoryJournal& journal,
                           std::span<const PastQuery> queries, UntrackedWrite write) {
  InlineReplayer again(application, journal.genesis(), {});
  WriteChecker checker(again.host(0), write);
  // Keep the last finding. Earlier writes to the same byte have already been reported.
  for (std::size_t i = 0; i < journal.size(); ++i) {
    again.run(journal.batch(i));
    if (checker.has_finding()) write = *checker.take_finding();
    for (; !queries.empty() && queries.front().batches == i + 1; queries = queries.subspan(1)) {
      Delivery query = queries.front().delivery;
      query.payload = queries.front().payload;
      static_cast<void>(again.host(0).reply(query, home_of(query.target, journal.genesis().shards)));
      if (checker.has_finding()) write = *checker.take_finding();
    }
  }
  return write;
}

}  // namespace

struct TestKitCore::Core {
  Core(const Application& app, const TestKitOptions& options)
      : application(app),
        clock(ns_of(options.start)),
        replies(ring_bytes, effect_bytes(options.limits.message_bytes)),
        queries(ring_bytes, effect_bytes(options.limits.message_bytes)),
        journal(genesis_of(app, options), app.schema_id(), ns_of(options.start)),
        live(app, journal.genesis(), {.replies = &replies, .queries = &queries, .log = &log, .traps = &traps}) {
    run(journal.batch(0));
  }

  void run(const BatchView& batch) {
    live.run(batch, [this] { collect(); });
    collect();
    if (live.next_due_ns() != NextDue::messages_deferred) finish_unanswered();
    check_writes();
  }
  std::uint64_t open_request() { return *unanswered.insert(++requests).first; }
  /// Gives an empty reply to each open request, as a node does once all actor messages are delivered.
  void finish_unanswered() {
    for (const std::uint64_t request : unanswered)
      received.emplace_back(object_bytes(ReplyFrame{.request = request, .outcome = Outcome::no_reply}));
    unanswered.clear();
  }
  void check_writes() {
    if (checker.has_finding()) fail(take_untracked_write());
  }
  std::string take_untracked_write() {
    had_untracked_write = true;
    return "lockstep test kit: " + trace_write(application, journal, past_queries, *checker.take_finding()).text;
  }
  void collect() {
    for (auto frame = replies.peek(); !frame.empty(); frame = replies.peek()) {
      // A client gets only the first result of a request.
      if (unanswered.erase(frame_at<ReplyFrame>(frame).request) != 0) received.emplace_back(frame);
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
    if (!had_untracked_write) replay();  // The replay is unchecked, so an untracked write could crash it.
  }
  void replay() const {
    InlineReplayer again(application, journal.genesis(), {.executors = replay_executors});
    for (std::size_t i = 0; i < journal.size(); ++i) again.run(journal.batch(i));
    InlineReplayer& original = const_cast<InlineReplayer&>(live);
    if (again.end() == original.end() && again.checkpoints() == original.checkpoints()) return;
    const std::string text = fmt::format(
        "lockstep test kit: replay produced different hashes; {}. Handlers may depend only on state, the message and "
        "Context; check for clocks, addresses, globals and unordered iteration",
        first_difference(application, journal));
    fail_at_end(text);
  }

  const Application& application;
  LinesToStderr log;
  KeptTraps traps;
  ManualClock clock;
  ByteRing replies;
  ByteRing queries;
  MemoryJournal journal;
  InlineReplayer live;
  WriteChecker checker{live.host(0)};
  std::vector<PastQuery> past_queries;
  bool had_untracked_write = false;
  std::deque<Received> received;
  std::optional<Received> taken;
  std::function<void(const std::string&)> handler;
  std::uint64_t requests = 0;
  std::set<std::uint64_t> unanswered;
  bool together = false;
  int exceptions = std::uncaught_exceptions();
};

TestKitCore::TestKitCore(const Application& application, const TestKitOptions& options)
    : builder_(genesis_of(application, options).message_bytes), core_(std::make_unique<Core>(application, options)) {}

TestKitCore::~TestKitCore() {
  // Skip the replay during unwinding, so that it does not hide the original failure.
  if (std::uncaught_exceptions() == core_->exceptions) core_->finish();
}

void TestKitCore::send_bytes(const Address& to, std::uint32_t message_type, std::span<const std::byte> payload) {
  if (!core_->verified(to, message_type, payload)) return;
  core_->journal.add(
      {.target = to, .message_type = message_type, .session = client_session, .request = core_->open_request()},
      payload, core_->clock.real_ns());
  if (!core_->together) core_->run(core_->journal.seal(core_->clock.real_ns()));
}

void TestKitCore::query_bytes(const Address& to, std::uint32_t message_type, std::span<const std::byte> payload) {
  if (!core_->verified(to, message_type, payload)) return;
  const QueryFrame query{.route = client_session,
                         .request = core_->open_request(),
                         .key = to.key,
                         .actor_type = to.type,
                         .message_type = message_type,
                         .length = static_cast<std::uint32_t>(payload.size())};
  const std::span<std::byte> slot = core_->queries.claim(sizeof query + payload.size());
  LOCKSTEP_ASSERT(!slot.empty(), "query must fit in the empty query ring");
  std::memcpy(slot.data(), &query, sizeof query);
  std::memcpy(slot.data() + sizeof query, payload.data(), payload.size());
  core_->queries.publish();
  core_->live.serve_queries();
  core_->collect();
  const std::size_t batches = core_->journal.size();
  const std::int64_t stamp_ns = core_->journal.batch(batches - 1).header->last_time_ns;
  core_->past_queries.push_back(
      {batches, {.target = to, .message_type = message_type, .stamp_ns = stamp_ns}, {payload.begin(), payload.end()}});
  core_->check_writes();
}

void TestKitCore::open_batch() {
  LOCKSTEP_ASSERT(!core_->together, "TestKit::together must not be nested");
  core_->together = true;
}

void TestKitCore::close_batch() {
  core_->together = false;
  core_->run(core_->journal.seal(core_->clock.real_ns()));
}

const std::byte* TestKitCore::take_reply(std::uint32_t message_type, const char* name) {
  const bool is_expected = core_->take(name, [&](const ReplyFrame& frame) {
    return frame.outcome == Outcome::reply && frame.message_type == message_type;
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
  for (std::int64_t due_ns = core_->live.next_due_ns(); due_ns <= until_ns; due_ns = core_->live.next_due_ns()) {
    if (due_ns > core_->clock.real_ns()) core_->clock.advance(due_ns - core_->clock.real_ns());
    core_->run(core_->journal.seal(core_->clock.real_ns()));
  }
  core_->clock.advance(until_ns - core_->clock.real_ns());
}

Time TestKitCore::now() const {
  return Time(Duration(core_->clock.real_ns()));
}

Digest TestKitCore::hash() const {
  return core_->live.end().root;
}

void TestKitCore::on_failure(std::function<void(const std::string&)> handler) {
  core_->handler = std::move(handler);
}

}  // namespace lockstep
