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
#include "replay/intercept/call_checker.hpp"
#include "replay/record_printer.hpp"
#include "replay/test_input.hpp"
#include "replay/write_checker.hpp"
#include "runtime/core/frames.hpp"
#include "runtime/executor/stream_reader.hpp"

namespace lockstep {
namespace {

constexpr std::size_t test_ring_bytes = std::size_t{2} << 20U;
constexpr int max_deferred_batches = 10'000;
constexpr std::uint64_t client_session = session_number(0, 0, 1);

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
      return fmt::format("a message of type {:08x}", frame.message_type);
    case Outcome::trapped:
      return fmt::format("trap {}", trap_name(static_cast<TrapKind>(frame.detail)));
    case Outcome::incomplete:
      return fmt::format("an incomplete request with trap {}", trap_name(static_cast<TrapKind>(frame.detail)));
    case Outcome::no_reply:
      return "no reply";
    case Outcome::rejected:
      return "a rejection by the client's session";
    case Outcome::session:
    case Outcome::stream_page:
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
      unanswered.emplace(record.session, record.request);
    } else if (const auto* const session = live->all_executors()[0]->sessions().find(record.session)) {
      unanswered.emplace(session->route, record.request);
    }
  }
  std::uint64_t open_request() {
    unanswered.emplace(client_session, ++requests);
    return requests;
  }
  void with_call_traps(const std::function<void()>& run_handlers) const {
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
  std::set<std::pair<std::uint64_t, std::uint64_t>> unanswered;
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
                      .session = client_session,
                      .request = core_->open_request(),
                      .prefix = {core_->principal}},
                     payload, core_->clock.real_ns());
  if (!core_->together) core_->run_requests();
}

void TestKitCore::query_bytes(const Address& to, std::uint32_t message_type, std::span<const std::byte> payload) {
  if (!core_->verified(to, message_type, payload)) return;
  const QueryFrame query{.route = client_session,
                         .request = core_->open_request(),
                         .key = to.key,
                         .actor_type = to.type,
                         .message_type = message_type,
                         .length = static_cast<std::uint32_t>(payload.size()),
                         .principal = core_->principal};
  const std::span<std::byte> slot = core_->queries.claim(sizeof query + payload.size());
  LOCKSTEP_ASSERT(!slot.empty(), "query must fit in the empty query ring");
  std::memcpy(slot.data(), &query, sizeof query);
  std::memcpy(slot.data() + sizeof query, payload.data(), payload.size());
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
  core_->with_call_traps([&] { page = reader.read(actor, read, {end.index, end.seq, end.time_ns}, client_session); });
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

void TestKitCore::open_batch() {
  LOCKSTEP_ASSERT(!core_->together, "TestKit::together must not be nested");
  core_->together = true;
}

void TestKitCore::close_batch() {
  core_->together = false;
  core_->run_requests();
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
  if (actor == nullptr) throw TestFailure(fmt::format("lockstep test kit: {}/{} does not exist", type, address.key));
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
