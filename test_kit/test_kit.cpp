// SPDX-License-Identifier: Apache-2.0
#include <fmt/format.h>

#include <algorithm>
#include <cstdio>
#include <cstdlib>
#include <cstring>
#include <exception>
#include <map>
#include <memory>
#include <optional>
#include <set>
#include <string>
#include <vector>

#include "base/abort_process.hpp"
#include "lockstep/group_link.hpp"
#include "lockstep/test_kit.hpp"
#include "protocols/json/message_json.hpp"
#include "replay/core/record_printer.hpp"
#include "runtime/crash/crash_handler.hpp"
#include "runtime/crash/source_finder.hpp"
#include "runtime/executor/diagnostics/trap_reporter.hpp"
#include "runtime/executor/handlers/handler_environment.hpp"
#include "runtime/executor/indexes/metric_sums.hpp"
#include "runtime/executor/indexes/stuck_handlers.hpp"
#include "runtime/queries/query_server.hpp"
#include "runtime/queries/stream_server.hpp"
#include "test_kit/simulation.hpp"

namespace lockstep {
namespace {

constexpr std::size_t test_ring_bytes = std::size_t{2} << 20U;

struct LinesToStderr final : LogSink {
  void write(std::string_view line) override {
    line.remove_suffix(1);  // The newline.
    const std::string text = fmt::format("{}{}\n", line, source_suffix(std::exchange(trap_source, {})));
    std::fwrite(text.data(), 1, text.size(), stderr);
  }

  std::string trap_source;  ///< Set if the next line reports a trap.
};

struct KeptTraps {
  /// Returns a note for a test failure message. It describes the last trap that `request` caused or, if there is none,
  /// the most recent trap.
  [[nodiscard]] std::string note(std::optional<std::uint64_t> request) const {
    if (all.empty()) return "";
    const auto own = std::find_if(all.rbegin(), all.rend(), [&](const auto& trap) { return trap.request == request; });
    const TrapReport& trap = own != all.rend() ? *own : all.back();
    std::string line(trap_line(trap).text());
    line.pop_back();  // Removes the newline.
    line += source_suffix(trap.source);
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

bool is_forbidden(const ReplyFrame& frame) {
  return frame.outcome == Outcome::rejected && frame.detail == std::to_underlying(wire::WireError::forbidden);
}

TestResult::Kind result_kind(const ReplyFrame& frame) {
  using enum TestResult::Kind;
  switch (frame.outcome) {
    case Outcome::reply:
      return frame.is_refusal() ? refusal : reply;
    case Outcome::no_reply:
      return no_reply;
    case Outcome::trapped:
      return trap;
    case Outcome::incomplete:
      return incomplete;
    case Outcome::stuck:
      return stuck;
    default:
      return is_forbidden(frame) ? forbidden : none;
  }
}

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
      if (is_forbidden(frame)) return "the error forbidden; a user needs ForUsers, or ForOwner and the user's own key";
      return "a rejection by the client's session";
    case Outcome::session:
    case Outcome::stream_page:
    case Outcome::postponed:
      break;
  }
  return "an unexpected outcome";
}

}  // namespace

struct TestKitCore::Core final : Simulation::Listener {
  Core(const Application& app, const TestKitOptions& options)
      : application(app.as_release(options.release, options.retired_actors)),
        run_deferred(options.run_deferred),
        replies(test_ring_bytes, effect_bytes(message_bytes_limit)),
        queries(test_ring_bytes, effect_bytes(message_bytes_limit)),
        simulation(application, options, {.replies = &replies, .queries = &queries, .log = &log}) {
    catch_faults_in_test();
    simulation.begin(*this, true, options.check_calls, options.check_hosted);
    if (run_deferred && !options.snapshot.empty()) simulation.run_upgrades();
  }

  void on_trap(const TrapReport& report) override {
    static thread_local SourceFinder sources;  // All kits share it, because reading debug information is slow.
    TrapReport& kept = traps.all.emplace_back(report);
    kept.source = sources.find(report.stack);
    kept.stack = {};

    const bool is_query = report.batch == 0;  // Its trap is not logged.
    if (!is_query) log.trap_source = kept.source;
  }
  void on_fault(Simulation::Fault, const std::string&, const std::string& text) override {
    fail("lockstep test kit: " + text);
  }
  /// Runs the recorded batches up to `last_batch`. Keeps only the reply to the request `reply_seq`, if that is nonzero.
  void run_recorded(std::uint64_t last_batch, std::uint64_t reply_seq = 0) {
    if (last_batch < journal.end().index + (reply_seq != 0 ? 1 : 0))
      return fail(fmt::format(
          "lockstep test kit: the replay has already passed the requested position; the kit replays whole batches, and "
          "has reached seq {}",
          journal.last_seq()));
    is_replaying = true;
    while (journal.end().index < last_batch) {
      simulation.run_recorded([&](const BatchView& batch) {
        for (RecordCursor records(batch.payload); const auto record = records.next();)
          if (record->header->seq == reply_seq) await_reply(*record->header);
      });
    }
    is_replaying = false;
  }
  void await_reply(const RecordHeader& record) {
    if (record.kind != RecordKind::message) return;
    if (!record.requester.is_deduplicated()) {
      unanswered.emplace(record.requester.connection(), record.request);
    } else if (const auto* const session = live->all_executors()[0]->sessions().find(record.requester.session())) {
      unanswered.emplace(session->route, record.request);
    }
  }
  std::uint64_t open_request() {
    unanswered.emplace(Simulation::client, ++requests);
    return requests;
  }
  void run_requests() {
    if (!run_deferred) return simulation.run_batch();
    simulation.run_until_delivered();
  }
  void take_replies() override {
    for (auto frame = replies.peek(); !frame.empty(); frame = replies.peek()) {
      // A client gets only the first result of a request.
      const auto& reply = frame_at<ReplyFrame>(frame);
      if (reply.outcome != Outcome::session && unanswered.erase({reply.route, reply.request}) != 0)
        received.emplace_back(frame);
      if (is_replaying && reply.is_refusal() && reply.message_type == message_id<link::Refused>)
        warn_if_diverged(Received(frame));
      replies.release();
    }
  }
  /// Warns instead of failing, because the node may have refused the same delivery.
  void warn_if_diverged(const Received& refusal) {
    if (has_diverged_link || decode<link::Refused>(refusal.payload()).reason() != link::Reason::Diverged) return;
    has_diverged_link = true;
    log.write(fmt::format(
        "lockstep test kit: a link refuses a recorded delivery in batch {}, so the replay lacks the later calls and "
        "outcomes from that group; if the handlers have changed a call or an answer, replay only the earlier batches\n",
        journal.end().index));
  }
  void fail(const std::string& text) const {
    if (!handler) throw TestFailure(text);
    handler(text);
  }
  /// Returns true if a node would take the message. Answers a forbidden one, and fails the test for a malformed one.
  bool admit(const Address& to, std::uint32_t message_type, std::span<const std::byte> payload) {
    const Handler* const target = application.find(to.type, message_type);
    if (target != nullptr && !admits(target->access, principal, to.key)) {
      const ReplyFrame rejection{.request = ++requests,
                                 .outcome = Outcome::rejected,
                                 .detail = std::to_underlying(wire::WireError::forbidden)};
      received.emplace_back(object_bytes(rejection));
      return false;
    }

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
  /// Returns an actor, and prepares the thread for its code.
  [[nodiscard]] const Actor& existing(const Address& address, const char* type) const {
    const Actor* const actor = live->host(0).find(address);
    if (actor == nullptr)
      throw TestFailure(fmt::format("lockstep test kit: {} does not exist", detail::actor_name(type, address)));
    live->host(0).environment().enter_thread();
    return *actor;
  }
  /// Returns an image with the current saved forms of the actor's hosted objects.
  std::span<const std::byte> current_image(const Actor& actor) {
    if (actor.type->hosted.empty()) return actor.arena->image();
    const auto saved = saver.save(actor);
    if (!saved) throw TestFailure("lockstep test kit: " + saved.error().message);
    std::vector<std::byte>& kept = saved_aside[actor.address()];
    kept.assign(saved->begin(), saved->end());  // An equal image keeps its address, so earlier views stay valid.
    return kept;
  }
  /// Reports a failure from the destructor, which must not throw. Does nothing if `text` is empty.
  void fail_at_end(const std::string& text) const {
    if (text.empty()) return;
    if (handler) return handler("lockstep test kit: " + text);
    std::fprintf(stderr, "lockstep test kit: %s\n", text.c_str());
    abort_process();
  }

  const Application application;
  bool run_deferred;
  LinesToStderr log;
  KeptTraps traps;
  ByteRing replies;
  ByteRing queries;
  Simulation simulation;
  MemoryJournal& journal = simulation.journal();
  InlineReplayer* live = &simulation.node();
  AsideSaver saver;
  std::map<Address, std::vector<std::byte>> saved_aside;
  std::deque<Received> received;
  std::optional<Received> taken;
  std::function<void(const std::string&)> handler;
  std::uint64_t requests = 0;
  // (connection, request number) of each request that awaits a reply.
  std::set<std::pair<RouteId, std::uint64_t>> unanswered;
  bool is_replaying = false;
  bool has_diverged_link = false;
  bool together = false;
  Principal principal = anonymous;
  int exceptions = std::uncaught_exceptions();
};

TestKitCore::TestKitCore(const Application& application, const TestKitOptions& options)
    : core_(std::make_unique<Core>(application, options)), builder_(core_->journal.genesis().message_bytes) {}

TestKitCore::~TestKitCore() {
  // These checks must not hide a failure that is already propagating.
  if (std::uncaught_exceptions() != core_->exceptions) return;
  core_->fail_at_end(core_->simulation.find_untracked_write());
  if (const auto finding = core_->simulation.check_hosted_objects()) core_->fail_at_end(finding->text);
  core_->fail_at_end(core_->simulation.compare_with_rerun());
}

void TestKitCore::act_as(Principal principal) {
  core_->principal = principal;
}

std::uint64_t TestKitCore::open_session() {
  const std::uint64_t session = core_->simulation.open_session();
  if (!core_->together) core_->run_requests();
  return session;
}

void TestKitCore::use_session(std::uint64_t session) {
  core_->simulation.use_session(session);
}

void TestKitCore::end_session(std::uint64_t session) {
  core_->simulation.end_session(session);
  if (core_->together) return;
  core_->run_requests();
  core_->simulation.advance(0);  // The timers fire in the next batch.
}

void TestKitCore::send_bytes(const Address& to, std::uint32_t message_type, std::span<const std::byte> payload) {
  if (!core_->admit(to, message_type, payload)) return;
  core_->simulation.add_request(to, message_type, payload, core_->principal, core_->open_request());
  if (!core_->together) core_->run_requests();
}

void TestKitCore::send_text(const Address& to, std::uint32_t message_type, std::string_view json) {
  const Handler* const handler = core_->application.find(to.type, message_type);
  const fbs::Object* const type = core_->application.message_types().find(message_type);
  if (handler == nullptr || type == nullptr)
    return core_->fail(
        "lockstep test kit: send_json() needs the actor type in the TestKit, and a message from lockstep-flatc");
  const auto payload = fbs::message_from_json(*type, json);
  if (!payload)
    return core_->fail(fmt::format("lockstep test kit: invalid {}: {}", type->name, payload.error().message));
  handler->is_query() ? query_bytes(to, message_type, *payload) : send_bytes(to, message_type, *payload);
}

void TestKitCore::fail_next_call(std::uint32_t message_type) {
  core_->simulation.fail_next_call(message_type);
}

void TestKitCore::query_bytes(const Address& to, std::uint32_t message_type, std::span<const std::byte> payload) {
  if (!core_->admit(to, message_type, payload)) return;
  const QueryFrame query{.route = Simulation::client,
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
  core_->simulation.run_query(to, message_type, payload, core_->principal,
                              [this](const Delivery&) { core_->live->query_server(0).serve_queries(); });
}

std::vector<TestStreamItem> TestKitCore::events_of(const Address& actor, std::string_view stream,
                                                   StreamPosition after) {
  const auto reject = [&](std::string_view reason) {
    throw TestFailure(fmt::format("lockstep test kit: cannot read the stream '{}': {}", stream, reason));
  };
  const ActorType* const type = core_->application.actor(actor.type);
  if (type == nullptr || type->find_stream(name_id(stream)) == nullptr) reject("the actor has no stream of that name");
  const Access access = std::max(type->find_stream(name_id(stream))->access, Access::services);
  if (!admits(access, core_->principal, actor.key))
    reject("a user needs for_users(), or for_owner() and the user's own key");
  const JournalPosition end = core_->journal.end();
  const StreamRead read{
      .position = after, .principal = core_->principal, .stream = name_id(stream), .max_bytes = UINT32_MAX};
  StreamReader reader(core_->live->host(0).get(), core_->live->query_server(0).runner());
  StreamReader::Page page;
  core_->simulation.run_checked(
      [&] { page = reader.read(actor, read, {end.index, end.seq, end.time_ns}, Simulation::client); });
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

double TestKitCore::metric_of(std::uint32_t actor_type, std::string_view name) const {
  if (const ActorType* const type = core_->application.actor(actor_type)) {
    for (const MetricType& metric : type->metrics)
      if (metric.name == name) return core_->live->host(0).metric_sums().units(*type, metric) / metric.units_per_one;
  }
  throw TestFailure(fmt::format("lockstep test kit: the actor type has no metric '{}' in its Metrics", name));
}

void TestKitCore::abandon_stuck_calls() {
  for (const StuckHandler& call : core_->live->host(0).stuck_handlers().list(SIZE_MAX))
    if (call.kind == StuckHandler::Kind::call)
      core_->journal.add_resolve(call.actor, std::to_underlying(call.id), control::Resolution::abandon,
                                 core_->simulation.now_ns());
  core_->simulation.run_batch();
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

void TestKitCore::fail_check(const char* name) const {
  core_->fail(fmt::format("lockstep test kit: the check of the reply {} returned false", name));
}

const std::byte* TestKitCore::take_reply(std::uint32_t message_type, const char* name, bool is_refusal) {
  const bool is_expected =
      core_->take(fmt::format("{}{}", is_refusal ? "the refusal " : "", name), [&](const ReplyFrame& frame) {
        return frame.outcome == Outcome::reply && frame.message_type == message_type &&
               frame.is_refusal() == is_refusal;
      });
  return is_expected ? core_->taken->payload() : nullptr;
}

TestResult TestKitCore::next() {
  using Kind = TestResult::Kind;
  const auto is_result = [](const ReplyFrame& frame) { return result_kind(frame) != Kind::none; };
  if (!core_->take("a result", is_result)) return {};

  const ReplyFrame& frame = core_->taken->frame();
  const Kind kind = result_kind(frame);
  if (kind == Kind::no_reply || kind == Kind::forbidden) return {.kind = kind};
  if (frame.outcome != Outcome::reply) return {.kind = kind, .trap = static_cast<TrapKind>(frame.detail)};

  const std::byte* const payload = core_->taken->payload();
  return {.kind = kind, .message_type = frame.message_type, .message = {payload, payload + frame.length}};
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

bool TestKitCore::expect_forbidden() {
  return core_->take("the error forbidden", is_forbidden);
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

bool TestKitCore::expect_no_traps(TrapKind kind) {
  const auto found = std::ranges::find(traps(), kind, &TrapReport::kind);
  if (found == traps().end()) return true;
  core_->fail(fmt::format("lockstep test kit: expected no {} trap, but got one{}", trap_name(kind),
                          core_->traps.note(found->request)));
  return false;
}

bool TestKitCore::expect_no_stuck_calls() {
  const std::size_t count = core_->live->host(0).stuck_handlers().calls();
  if (count != 0)
    core_->fail(fmt::format("lockstep test kit: expected no stuck calls, but got {}{}", count, core_->traps.note({})));
  return count == 0;
}

void TestKitCore::advance(Duration by) {
  core_->simulation.advance(by.count());
}

void TestKitCore::skip_time(Duration by) {
  if (by < Duration::zero()) return core_->fail("lockstep test kit: skip_time() cannot turn the clock back");
  core_->simulation.skip_time(by.count());
}

void TestKitCore::replay_before(std::uint64_t seq) {
  core_->run_recorded(std::max<std::uint64_t>(core_->simulation.find_recorded(std::to_string(seq)).batch, 1) - 1);
}

void TestKitCore::replay_through(std::uint64_t seq) {
  core_->run_recorded(core_->simulation.find_recorded(std::to_string(seq)).batch, seq);
}

void TestKitCore::replay_through(Time time) {
  core_->run_recorded(core_->simulation.find_recorded(time_text(time.time_since_epoch().count())).batch);
}

void TestKitCore::replay_all() {
  core_->run_recorded(core_->simulation.find_recorded("end").batch);
}

bool TestKitCore::expect_recorded_hashes() {
  const std::string difference = core_->simulation.compare_with_recorded();
  if (!difference.empty()) core_->fail("lockstep test kit: expected the recorded hashes, but " + difference);
  return difference.empty();
}

StateView TestKitCore::state_of(const Address& address, const char* type) const {
  return {core_->application.manifest().states().at(type), core_->current_image(core_->existing(address, type))};
}

void TestKitCore::read_actor(const Address& address, const char* type, const std::function<void(const void*)>& reader) {
  const std::uint32_t index = core_->existing(address, type).arena->index();
  Arena view(UndoLog::min_budget_bytes);
  core_->live->host(0).shard_of(address).memory.attach(view, index);
  std::exception_ptr thrown;
  try {
    const QueryStep step(view);
    reader(view.first_block_data() + sizeof(ActorHeader));
  } catch (...) {
    thrown = std::current_exception();
  }
  view.undo();
  const TrapError trap = std::exchange(detail::first_trap, {TrapKind::none});
  if (trap.kind != TrapKind::none || thrown) detail::LiveObjects::interrupt(view);
  if (trap.kind != TrapKind::none)
    throw TestFailure(fmt::format("lockstep test kit: read() of {} trapped with {}: {}",
                                  detail::actor_name(type, address), trap_name(trap.kind), trap.what));
  if (thrown) std::rethrow_exception(thrown);
}

void TestKitCore::save_objects() {
  if (core_->together) return core_->fail("lockstep test kit: call save_objects() outside together()");
  core_->simulation.save_objects();
}

Time TestKitCore::now() const {
  return Time(Duration(core_->simulation.now_ns()));
}

Digest TestKitCore::hash() const {
  return core_->live->end().root;
}

std::string TestKitCore::save_snapshot(const std::string& directory) {
  return core_->simulation.save_snapshot(directory);
}

void TestKitCore::on_failure(std::function<void(const std::string&)> handler) {
  core_->handler = std::move(handler);
}

TestRelay::TestRelay(std::vector<Group> groups, bool creates_links) : groups_(std::move(groups)) {
  const auto names_of = [&](const Group& group) {
    return std::ranges::count(groups_, &group.kit, [](const Group& each) { return &each.kit; });
  };
  for (const Group& group : groups_)
    if (names_of(group) != 1 && names_of(group) != std::ssize(groups_))
      throw TestFailure("lockstep test kit: give each group of a relay its own kit, or give one kit every name");
  if (!creates_links) return;
  for (const Group& from : groups_) {
    for (const Group& to : groups_)
      if (to.kit.core_->live->host(0).find(detail::link_to(from.name)) == nullptr) deliver(from.name, to.name);
  }
}

TestKitCore::Core& TestRelay::core_of(std::string_view name) const {
  const auto group = std::ranges::find(groups_, name, &Group::name);
  if (group == groups_.end()) throw TestFailure(fmt::format("lockstep test kit: the relay has no group '{}'", name));
  return *group->kit.core_;
}

/// If one kit has both names, its link to `to` is paired with itself, because a link can have only one other end.
std::string_view TestRelay::source_name(std::string_view from, std::string_view to) const {
  return &core_of(from) == &core_of(to) ? to : from;
}

void TestRelay::run() {
  constexpr int max_rounds = 10'000;
  for (int round = 0; round != max_rounds; ++round) {
    bool has_delivered = false;
    for (const Group& from : groups_)
      for (const Group& to : groups_) has_delivered |= deliver(from.name, to.name);
    if (!has_delivered) return;
  }
  const TestKitCore::Core& core = *groups_.front().kit.core_;
  core.fail(
      fmt::format("lockstep test kit: the links are still busy after {} rounds; check for an endless chain of calls{}",
                  max_rounds, core.traps.note({})));
}

bool TestRelay::deliver(std::string_view from, std::string_view to) {
  from = source_name(from, to);
  std::vector<std::byte> delivery = core_of(to).simulation.fetch_from(core_of(from).simulation, from, to);
  if (delivery.empty()) return false;
  deliveries_[{std::string(from), std::string(to)}] = std::move(delivery);
  repeat(from, to);
  return true;
}

void TestRelay::repeat(std::string_view from, std::string_view to) {
  from = source_name(from, to);
  TestKitCore::Core& destination = core_of(to);
  const auto delivery = deliveries_.find({std::string(from), std::string(to)});
  if (delivery == deliveries_.end()) return;
  destination.simulation.add_delivery(from, delivery->second, ++destination.requests);
  if (!destination.together) destination.run_requests();
}

}  // namespace lockstep
