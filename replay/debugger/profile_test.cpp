// SPDX-License-Identifier: Apache-2.0
#include "replay/debugger/profile.hpp"

#include <doctest/doctest.h>

#include <nlohmann/json.hpp>

#include "base/testing/results.hpp"
#include "journal/testing/memory_disk.hpp"
#include "replay/debugger/trace.hpp"
#include "replay/testing/journal_directory.hpp"
#include "runtime/testing/purse.hpp"

namespace lockstep::profile_test {

using namespace testing;

/// Clocks that advance only when a handler says so.
struct FakeTime {
  static inline std::int64_t cpu_ns = 0;
  static inline std::int64_t paused_ns = 0;

  static std::int64_t read(clockid_t clock) { return clock == CLOCK_MONOTONIC ? cpu_ns + paused_ns : cpu_ns; }
  static void work(std::uint64_t ns) { cpu_ns += static_cast<std::int64_t>(ns); }
};

struct Stage {
  static constexpr auto name = "stage";
  using Accepts = lockstep::Accepts<Do, Alarm, Deposit>;
  using Receives = lockstep::Receives<Pass>;
  enum Op : std::uint32_t { work, pause, invoke, invoke_refusal, invoke_self, raise };

  std::uint64_t passes = 0;
  Vector<std::int64_t> cells;

  /// Works for `a` ns in total. Any invoked handler works for `b` ns.
  void on(const Do& m, Transaction& tx) {
    FakeTime::work(m.a() / 2);
    if (m.op() == pause) FakeTime::paused_ns += 1'000'000'000;
    if (m.op() == invoke || m.op() == invoke_refusal) tx.invoke<Pass>(ref<Stage>(2), m.op(), m.b(), 0U);
    if (m.op() == invoke_self) {
      cells[100] = 1;
      tx.invoke<Deposit>(ref<Stage>(1), 4U, 1);
    }
    FakeTime::work(m.a() / 2);
    if (m.op() == raise) throw std::runtime_error("injected failure");
  }
  void on(const Pass& m, Context& cx) {
    ++passes;
    FakeTime::work(m.a());
    if (m.hops() == invoke_refusal) cx.refuse<Rejected>(0U, 0);
  }
  /// Writes to the first `account` cells. The first request only creates the cells.
  void on(const Deposit& m, Context&) {
    if (cells.empty()) return cells.resize(128);
    for (std::uint32_t i = 0; i < m.account(); ++i) cells[i] = m.amount();
  }
  /// Uses `tag` ns of real CPU time.
  void on(const Alarm& m, Context&) {
    const auto used_ns = [] { return CpuStopwatch::read_system_clock(CLOCK_THREAD_CPUTIME_ID); };
    const std::int64_t end_ns = used_ns() + static_cast<std::int64_t>(m.tag());
    while (used_ns() < end_ns) {
    }
  }
};

struct Profiled {
  /// Adds a batch with one request.
  template <class M, class A = Stage, class... Fields>
  void send(Fields... fields) {
    MessageBuilder builder(4096);
    journal.add({ref<A>(1).address(), message_id<M>}, builder.encode<M>(fields...), 0);
    journal.seal(0);
  }
  void play(Stage::Op op, std::uint64_t a, std::uint64_t b = 0) { send<Do>(std::uint32_t{op}, a, b, ""); }

  const DataDirectory& written() {
    if (directory) return *directory;
    REQUIRE(write_data_directory(disk, "data", program, journal));
    return directory.emplace(must(DataDirectory::open(disk, "data")));
  }
  Profile measure(std::uint64_t after_batch = 0, std::uint64_t last_batch = UINT64_MAX) {
    return must(profile_handlers(written(), program,
                                 {must(written().after_batch(after_batch)), last_batch, {}, FakeTime::read}));
  }

  const Application& program = application<Stage, Purse>();
  MemoryJournal journal{Genesis({.shards = 1}, program.digest()), program.schema_id(), 0};
  MemoryDisk disk;
  std::optional<DataDirectory> directory;
};

template <class M>
HandlerProfile row_of(const Profile& profile, HandlerKind kind = HandlerKind::message) {
  for (const HandlerProfile& row : profile.handlers)
    if (row.handler.message_type == message_id<M> && row.handler.kind == kind) return row;
  return {};
}

TEST_CASE_FIXTURE(Profiled, "a profile puts a planted slow handler first, and names it for a trace") {
  for (int i = 0; i < 50; ++i) send<Deposit>(4U, 1);
  send<Alarm>(100'000'000U);
  for (int i = 0; i < 50; ++i) play(Stage::invoke, 0);
  const Profile profile = must(profile_handlers(written(), program, {written().first()}));
  REQUIRE(profile.handlers.size() == 4);
  CHECK(profile.handlers[0].handler.message_type == message_id<Alarm>);
  CHECK(profile.verification.verdict == Verification::Verdict::equal);
  std::string traced;
  must(trace(written(), program, {profile.slowest.at(0).id.text()},
             [&](const CausalTree& tree) { traced = tree.root().message.type; }));
  CHECK(traced == "lockstep.testing.Alarm");
}

TEST_CASE_FIXTURE(Profiled, "a profile has the totals, the percentiles and the slowest invocations of its range") {
  for (std::uint64_t i = 0; i < 60; ++i) play(Stage::work, 2 * (i * 7 % 60 + 1));
  const Profile profile = measure();
  const HandlerProfile row = row_of<Do>(profile);
  CHECK(row.invocations == 60);
  CHECK(row.total_ns == 60 * 61);
  CHECK(row.p50_ns == 60);
  CHECK(row.p99_ns == 120);
  CHECK(row.slowest.text() == "19.0.1");
  std::vector<std::uint64_t> slowest_ns;
  for (const SlowInvocation& slow : profile.slowest) slowest_ns.push_back(slow.self_ns);
  CHECK(slowest_ns == std::vector<std::uint64_t>{120, 118, 116, 114, 112});
  CHECK(measure(2, 4).total_ns() == 16 + 30);
}

TEST_CASE_FIXTURE(Profiled, "the time of an invoked handler counts only for that handler") {
  play(Stage::invoke, 100, 5000);
  const Profile profile = measure();
  CHECK(profile.handlers.at(0).handler.message_type == message_id<Pass>);
  CHECK(row_of<Pass>(profile).total_ns == 5000);
  CHECK(row_of<Do>(profile).total_ns == 100);
  CHECK(profile.slowest.at(0).id.text() == "2.0.2");
  CHECK(profile.slowest.at(0).actor == "stage/2");
}

TEST_CASE_FIXTURE(Profiled, "a profile omits the time for which the thread did not run") {
  play(Stage::pause, 100);
  play(Stage::work, 400'000);
  CHECK(measure().total_ns() == 400'100);
}

TEST_CASE_FIXTURE(Profiled, "a profile counts refusals and traps") {
  play(Stage::invoke_refusal, 0);
  play(Stage::invoke, 0);
  play(Stage::raise, 0);
  const Profile staged = measure();
  CHECK(row_of<Do>(staged).refusals == 1);
  CHECK(row_of<Do>(staged).traps == 1);
  CHECK(row_of<Pass>(staged).refusals == 1);
  CHECK(row_of<Pass>(staged).invocations == 2);
}

TEST_CASE_FIXTURE(Profiled, "a profile separates a call from its outcome") {
  send<Deposit, Purse>(0U, 50);
  send<Do, Purse>(0U, 2U, 10U, "");  // The payee does not exist.
  const Profile profile = measure();
  CHECK(row_of<Pass>(profile).traps == 1);
  CHECK(row_of<Pass>(profile, HandlerKind::outcome).invocations == 1);
  CHECK(row_of<Pass>(profile, HandlerKind::outcome).traps == 0);
}

TEST_CASE_FIXTURE(Profiled, "a profile counts the bytes that each handler writes") {
  send<Deposit>(0U, 0);
  send<Deposit>(20U, 7);
  play(Stage::invoke, 0);
  play(Stage::invoke_self, 0);
  CHECK(row_of<Deposit>(measure(1, 2)).written_bytes == 128 * 8 + 32);  // The new block, and the Vector itself.
  CHECK(row_of<Deposit>(measure(2, 3)).written_bytes == 20 * 8);
  CHECK(row_of<Do>(measure(3, 4)).written_bytes == 0);
  CHECK(row_of<Pass>(measure(3, 4)).written_bytes == 16);
  CHECK(row_of<Do>(measure(4, 5)).written_bytes == 16);
  CHECK(row_of<Deposit>(measure(4, 5)).written_bytes == 32);
}

TEST_CASE_FIXTURE(Profiled, "Perfetto draws each handler with its duration, and an invoked one within its invoker") {
  play(Stage::invoke, 1000, 250);
  play(Stage::work, 7000);
  std::vector<std::pair<double, double>> slices;
  PerfettoEvents events([&](const nlohmann::json& event) {
    if (event["ph"] == "X") slices.emplace_back(event["ts"], event["dur"]);
  });
  must(trace(written(), program, {.target = "start..end", .read_clock = FakeTime::read},
             [&](const CausalTree& tree) { events.add(tree); }));
  CHECK(slices == std::vector<std::pair<double, double>>{{0, 1.25}, {0.5, 0.25}, {1.26, 7}});
}

}  // namespace lockstep::profile_test
