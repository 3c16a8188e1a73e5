// SPDX-License-Identifier: Apache-2.0
// Writes the journal of a workload, or replays it and tells callgrind which part to count. instructions.py runs it.

#include <fmt/format.h>
#include <valgrind/callgrind.h>

#include <algorithm>
#include <array>
#include <deque>
#include <optional>
#include <string>
#include <string_view>
#include <vector>

#include "base/clock.hpp"
#include "bench/instructions/workload.hpp"
#include "bench/support/fatal.hpp"
#include "journal/disk/posix_disk.hpp"
#include "journal/format/block.hpp"
#include "journal/write/writer.hpp"
#include "lockstep/group_link.hpp"
#include "replay/core/replay.hpp"
#include "runtime/core/frames.hpp"
#include "runtime/executor/diagnostics/evidence_recorder.hpp"
#include "runtime/queries/query_server.hpp"
#include "test_kit/inline_replayer.hpp"
#include "test_kit/memory_journal.hpp"

namespace lockstep::bench {
namespace {

std::uint64_t total_requests(const CountedWorkload& workload) {
  return workload.fill_requests + warmup_requests + workload.counted_requests + trailing_requests;
}

/// Runs a relay's queries on the workload's link, and verifies their result as a perimeter would. The returned Deliver
/// is valid until the next handler runs.
std::span<const std::byte> fetch_delivery(const CountedWorkload& workload, QueryRunner& runner,
                                          MessageBuilder& builder) {
  const Application& application = workload.application;
  const auto fetch = [&](const link::Receipt* destination) {
    return runner
        .reply({.target = detail::link_to(workload.group),
                .message_type = message_id<link::Fetch>,
                .payload = builder.encode<link::Fetch>(destination),
                .principal = application.actor(detail::link_type)->relay})
        .payload();
  };
  const link::Receipt receipt = *decode<link::Deliver>(fetch(nullptr).data()).source();
  const std::span<const std::byte> delivery = fetch(&receipt);
  if (!application.verify(*application.find(detail::link_type, message_id<link::Deliver>), delivery))
    fatal("the link returned an invalid delivery");
  return delivery;
}

/// Builds batches like those of a node under a closed-loop load. The sessions take turns. In its turn, a session
/// acknowledges all replies and sends `in_flight` requests. The mean batch size is that of a node under `bank bench`.
MemoryJournal generate(const CountedWorkload& workload) {
  constexpr std::uint64_t mean_batch_records = 214;
  std::int64_t time_ns = 1'800'000'000'000'000'000;
  MemoryJournal journal({Limits{}, workload.application.digest()}, workload.application.schema_id(), time_ns);
  std::vector<Requester> requesters;
  for (std::uint32_t i = 1; i <= workload.sessions; ++i) {
    const RouteId connection = route_id(1, 0, i);
    requesters.push_back(workload.durable_sessions
                             ? Requester::of_session(journal.add_session_open(i, connection, time_ns))
                             : Requester::of_connection(connection));
  }
  MessageBuilder builder(4096);
  std::optional<InlineReplayer> linked;
  if (workload.group != nullptr) linked.emplace(workload.application, journal.genesis(), InlineReplayer::Options{});
  for (std::uint64_t index = 0; index < total_requests(workload);) {
    if (linked) {
      linked->run(journal.batch(journal.size() - 1));
      journal.add({.target = detail::link_to(workload.group),
                   .message_type = message_id<link::Deliver>,
                   .requester = Requester::of_connection(route_id(1, 0, 0)),
                   .request = journal.size(),
                   .prefix = {workload.application.actor(detail::link_type)->relay}},
                  fetch_delivery(workload, linked->query_server(0).runner(), builder), time_ns);
    }
    const std::uint64_t records = 1 + random_at(journal.size()) % (2 * mean_batch_records - 1);
    for (const std::uint64_t end = std::min(index + records, total_requests(workload)); index < end; ++index) {
      const std::uint64_t turn = index / workload.in_flight;
      const auto unacknowledged = static_cast<std::uint32_t>(index % workload.in_flight);
      if (unacknowledged == 0) time_ns += workload.request_interval.count() * workload.in_flight;
      LoadCommand command(builder);
      workload.request(index, command);
      journal.add({.target = command.to(),
                   .message_type = command.message_type(),
                   .requester = requesters[turn % workload.sessions],
                   .request = turn / workload.sessions * workload.in_flight + unacknowledged + 1,
                   .ack_distance = unacknowledged},
                  command.payload(), time_ns);
    }
    journal.seal(time_ns);
  }
  return journal;
}

void write_journal(const CountedWorkload& workload, const std::string& directory) {
  const MemoryJournal journal = generate(workload);
  PosixDisk disk;
  const JournalOptions options{.max_inflight = 64, .preallocated_segments = 1};
  const auto writer = or_exit(JournalWriter::open(disk, or_exit(recover(disk, {.directory = directory, .seed = 1})),
                                                  options, workload.application.schema()));
  std::deque<AlignedBuffer> in_flight;
  for (std::size_t i = 0; i < journal.size(); ++i) {
    while (!writer->can_append()) {
      writer->poll(0);
      if (const auto& error = writer->failure() ? writer->failure() : writer->out_of_space()) fatal(error->message);
    }
    while (in_flight.size() > i - writer->durable_index()) in_flight.pop_front();
    const BatchView batch = journal.batch(i);
    const std::span<std::byte> buffer = in_flight.emplace_back(batch.payload.size()).span();
    std::ranges::copy(batch.payload, buffer.begin());
    pad_for_journal(buffer, batch.payload.size());
    writer->append({batch.header, buffer.first(batch.payload.size())});
  }
  or_exit(writer->close());
}

/// Makes callgrind count the requests after the fill and the warm-up. The fill runs without instrumentation.
class CountingWindow {
 public:
  explicit CountingWindow(const CountedWorkload& workload)
      : lengths_{workload.fill_requests, warmup_requests, workload.counted_requests} {}

  /// Starts the next phase if the current one is complete. Every record that was read must have been executed.
  void advance_to(std::uint64_t seq) {
    if (phase_ == done || seq - phase_start_ < lengths_[phase_]) return;
    if (phase_ == fill) {
      CALLGRIND_START_INSTRUMENTATION;
    } else if (phase_ == warmup) {
      CALLGRIND_ZERO_STATS;
    } else {
      CALLGRIND_DUMP_STATS;
      CALLGRIND_STOP_INSTRUMENTATION;
      counted_ = seq - phase_start_;
    }
    phase_start_ = seq;
    ++phase_;
  }

  /// Returns the number of counted requests, or 0 if the count is not complete.
  [[nodiscard]] std::uint64_t counted() const { return counted_; }

 private:
  static constexpr std::size_t fill = 0, warmup = 1, done = 3;

  std::array<std::uint64_t, done> lengths_;
  std::size_t phase_ = fill;
  std::uint64_t phase_start_ = 0;
  std::uint64_t counted_ = 0;
};

std::uint64_t count_queries(const CountedWorkload& workload, QueryRunner& runner) {
  MessageBuilder builder(4096);
  LoadCommand command(builder);
  workload.query(command);
  const Delivery query{.target = command.to(), .message_type = command.message_type(), .payload = command.payload()};
  CALLGRIND_START_INSTRUMENTATION;
  CALLGRIND_ZERO_STATS;
  for (std::uint64_t i = 0; i < workload.counted_requests; ++i)
    if (runner.reply(query).kind != EffectKind::reply) fatal("the query did not reply");
  CALLGRIND_DUMP_STATS;
  CALLGRIND_STOP_INSTRUMENTATION;
  return workload.counted_requests;
}

/// Replays the journal with one executor on this thread, and returns the number of counted requests.
std::uint64_t replay_counted(const CountedWorkload& workload, const std::string& directory, bool with_evidence) {
  PosixDisk disk;
  const std::optional<Genesis> genesis = or_exit(read_genesis(disk, directory));
  if (!genesis) fatal(fmt::format("{}: the journal is empty", directory));
  JournalReader reader = or_exit(JournalReader::open(disk, directory));
  Execution execution(workload.application, *genesis, {.executors = 1});
  std::optional<EvidenceRecorder> evidence;
  if (with_evidence) evidence.emplace(execution.host(0).get(), 64U << 20U, 0);

  CountingWindow window(workload);
  ReplaySettings settings;
  settings.own_threads = false;
  MessageBuilder builder(4096);
  std::uint64_t fetched_batch = 0;
  settings.is_done = [&] {  // Unlike the other callbacks, this one runs between any two batches.
    if (workload.query != nullptr || execution.pool().executed_by_all() != reader.position().index) return false;
    if (workload.group != nullptr && fetched_batch != reader.position().index) {
      fetched_batch = reader.position().index;
      fetch_delivery(workload, execution.query_server(0).runner(), builder);
    }
    window.advance_to(reader.position().seq);
    return false;
  };
  SystemClock clock;
  const ReplayResult run = or_exit(replay_journal(reader, execution, clock, settings));
  if (workload.query != nullptr) return count_queries(workload, execution.query_server(0).runner());
  if (run.traps != 0 || run.handlers < total_requests(workload) || run.checkpoints == 0 || window.counted() == 0)
    fatal(fmt::format("{}: the replay is not valid: {} requests, {} counted, {} handlers, {} traps, {} checkpoints",
                      directory, total_requests(workload), window.counted(), run.handlers, run.traps, run.checkpoints));
  return window.counted();
}

/// Replays the start of the journal with two executors, and counts only the one that has none of the actors. The
/// workload must not use shard 1. Returns the number of counted requests.
std::uint64_t count_foreign(const CountedWorkload& workload, const std::string& directory) {
  PosixDisk disk;
  const std::optional<Genesis> genesis = or_exit(read_genesis(disk, directory));
  if (!genesis) fatal(fmt::format("{}: the journal is empty", directory));
  JournalReader reader = or_exit(JournalReader::open(disk, directory));
  std::vector<std::uint64_t> loads(genesis->shards, 1);
  loads[1] = genesis->shards;  // Executor 0 gets only this shard.
  Execution execution(workload.application, *genesis, {.executors = 2, .expected_loads = loads});
  CALLGRIND_START_INSTRUMENTATION;
  CALLGRIND_TOGGLE_COLLECT;
  CALLGRIND_ZERO_STATS;
  while (reader.position().seq < workload.counted_requests) {
    const auto batch = or_exit(reader.next());
    if (!batch) fatal(fmt::format("{}: the journal is too short", directory));
    execution.pool().add_committed(*batch);
    while (execution.pool().executed_by_all() != reader.position().index) {
      execution.agent(1).do_work({});
      CALLGRIND_TOGGLE_COLLECT;
      execution.agent(0).do_work({});
      CALLGRIND_TOGGLE_COLLECT;
    }
    while (execution.collector().poll()) continue;
  }
  CALLGRIND_DUMP_STATS;
  CALLGRIND_STOP_INSTRUMENTATION;
  if (execution.executor(0).handlers_run() != 0) fatal("the workload has an actor in shard 1");
  return reader.position().seq;
}

/// Names what the counts depend on besides the source: the compiler and the instruction set.
std::string platform() {
#ifdef __clang__
  const std::string compiler = fmt::format("clang {}.{}", __clang_major__, __clang_minor__);
#else
  const std::string compiler = fmt::format("g++ {}.{}", __GNUC__, __GNUC_MINOR__);
#endif
#if defined(__x86_64__)
  // Valgrind presents the same CPU model on every host that has AVX2.
  return compiler + (__builtin_cpu_supports("avx2") ? " x86-64 AVX2" : " x86-64");
#elif defined(__aarch64__)
  return compiler + " aarch64";
#else
  return compiler;
#endif
}

CountedWorkload workload_named(std::string_view name) {
  if (name == "bank") return bank_workload();
  if (name == "kv") return kv_workload();
  if (name == "exchange") return exchange_workload();
  if (name == "hosted") return hosted_workload();
  if (name == "transaction" || name == "call") return transfer_workload(name == "transaction", false);
  if (name == "refused-transaction" || name == "refused-call")
    return transfer_workload(name == "refused-transaction", true);
  if (name == "remote-call") return remote_call_workload();
  if (name == "top-ten") return top_ten_workload();
  fatal(fmt::format("unknown workload {}; instructions.py lists the names", name));
}

}  // namespace
}  // namespace lockstep::bench

int main(int argc, char** argv) {
  using namespace lockstep::bench;
  const std::string_view command = argc > 1 ? argv[1] : "";
  if (argc == 2 && command == "platform") {
    fmt::print("{}\n", platform());
  } else if (argc == 4 && command == "write") {
    write_journal(workload_named(argv[2]), argv[3]);
  } else if (argc == 4 && (command == "replay" || command == "replay-with-evidence")) {
    fmt::print("{}\n", replay_counted(workload_named(argv[2]), argv[3], command != "replay"));
  } else if (argc == 4 && command == "replay-foreign") {
    fmt::print("{}\n", count_foreign(workload_named(argv[2]), argv[3]));
  } else {
    fatal(
        "usage: fixed_journal platform | (write | replay | replay-with-evidence | replay-foreign) WORKLOAD DIRECTORY");
  }
}
