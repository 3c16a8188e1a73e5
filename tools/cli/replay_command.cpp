// SPDX-License-Identifier: Apache-2.0
#include "tools/cli/replay_command.hpp"

#include <fmt/format.h>

#include <algorithm>
#include <memory>
#include <nlohmann/json.hpp>

#include "base/clock.hpp"
#include "base/decimal.hpp"
#include "journal/disk/posix_disk.hpp"
#include "journal/format/format.hpp"
#include "journal/format/hash_log.hpp"
#include "journal/repair/skips.hpp"
#include "replay/checked_replay.hpp"
#include "replay/recorded_roots.hpp"
#include "replay/replay.hpp"
#include "replay/replay_start.hpp"
#include "replay/stored_manifest.hpp"
#include "runtime/executor/crash_handler.hpp"
#include "runtime/log/actor_log.hpp"
#include "runtime/storage/checkpoint_agent.hpp"
#include "tools/cli/output.hpp"
#include "tools/cli/progress.hpp"

namespace lockstep {
namespace {

struct ReplayCommandOptions {
  enum class Mode { run, until, verify };
  Mode mode = Mode::run;
  std::string data;
  std::uint32_t executors = 1;
  std::string threads = "dedicated";
  std::uint64_t stop_before_seq = 0;
  std::string log_file;  ///< Optional file for Context::log() output.
  bool checked = false;
  bool json = false;
};

struct Replayed {
  ReplayResult run;
  JournalPosition from;
  std::uint64_t compared = 0;
  std::uint64_t missing = 0;
  std::uint64_t equal_up_to = 0;  ///< Last batch that matched the hash log.
  std::string not_compared = {};  ///< Reason for an incomplete comparison, or empty.
  std::optional<Finding> tail;
  bool journal_ends_before = false;  ///< True if the journal ended before `stop_before_seq` was reached.
  double seconds = 0;
};

/// Journal statistics for sizing the batch pool and the progress bar.
struct JournalStats {
  std::uint32_t largest_bytes = 0;  ///< Largest batch payload.
  std::uint64_t last_seq = 0;
  bool has_skips = false;
  std::optional<Error> corruption_after;  ///< Corruption after the replayed range.
};

/// Scans the journal. Corruption from `stop_before_seq` on is recorded but is not an error.
Result<JournalStats> measure(PosixDisk& disk, const std::string& data, std::uint64_t from,
                             std::uint64_t stop_before_seq) {
  auto reader = LOCKSTEP_TRY(JournalReader::open(disk, data, from));
  JournalStats measured;
  for (;;) {
    const auto batch = reader.next();
    const bool enough = stop_before_seq != 0 && reader.position().seq + 1 >= stop_before_seq;
    if (!batch && enough && batch.error().code == ErrorCode::corrupt) measured.corruption_after = batch.error();
    if (!batch && !measured.corruption_after) return std::unexpected(batch.error());
    if (!batch || !*batch) break;
    measured.has_skips = measured.has_skips || is_skip(**batch);
    measured.largest_bytes = std::max(measured.largest_bytes, (*batch)->header->payload_bytes);
  }
  measured.last_seq = reader.position().seq;
  return measured;
}

/// The hash log and a description of any unreadable part.
struct Recorded {
  HashLogContent content;
  std::string unreadable;
  std::uint64_t durable_index = 0;  ///< Last batch recorded as durable.
};

/// Reads the hash log. A missing or corrupt file yields no entries rather than an error.
Result<Recorded> recorded_by_live_run(PosixDisk& disk, const std::string& data) {
  const auto state = LOCKSTEP_TRY(load_hard_state(disk, data));
  const auto there = LOCKSTEP_TRY(has_hash_log(disk, data));
  if (!there) return Recorded{};
  const auto root = LOCKSTEP_TRY(last_durable_root(disk, data, state.cluster_id, state.replica_id));
  const std::uint64_t durable_index = root ? root->index : 0;
  auto content = read_hash_log(disk, data);
  const bool is_unreadable = !content && (content.error().code == ErrorCode::corrupt ||  //
                                          content.error().code == ErrorCode::incomplete);
  if (is_unreadable)
    return Recorded{.content = {}, .unreadable = content.error().message, .durable_index = durable_index};
  if (!content) return std::unexpected(content.error());
  const std::string path = fmt::format("{}/{}", data, hash_log_name);
  LOCKSTEP_TRY(check_owner(content->header, path, state.cluster_id, state.replica_id));
  std::string unreadable = describe_torn(*content, data);
  return Recorded{std::move(*content), std::move(unreadable), durable_index};
}

/// Fails if the journal ends before a batch that was recorded as durable.
Result<void> check_end(const Recorded& live, const std::string& data, std::uint64_t last_batch) {
  if (live.durable_index <= last_batch) return {};
  return fail(ErrorCode::corrupt,
              fmt::format("{}: the journal ends at batch {}, but {} records batch {} as durable: acknowledged batches "
                          "are lost; {}",
                          data, last_batch, hash_log_name, live.durable_index, restore_advice));
}

/// Returns the reason the comparison is incomplete, or "" if it is complete.
std::string why_incomplete(const Recorded& live, const RecordedRoots& recorded, std::uint64_t last_batch,
                           bool to_the_end) {
  const std::vector<HashEntry>& entries = live.content.entries;
  if (!live.unreadable.empty() && recorded.last_equal_batch() < last_batch) return live.unreadable;
  if (to_the_end && !entries.empty() && entries.back().index > last_batch)
    return fmt::format("hashes are recorded up to batch {}, but the journal ends at batch {}", entries.back().index,
                       last_batch);
  return recorded.compared() == 0 ? "no recorded hashes to compare with" : "";
}

/// Sends the actors' log output to the --log file. Returns null if --log was not given.
Result<std::unique_ptr<ActorLog>> open_actor_log(const ReplayCommandOptions& options, Execution& execution) {
  if (options.log_file.empty()) return nullptr;
  auto opened = LOCKSTEP_TRY(ActorLog::open(options.log_file, options.executors, RecordLogOptions::WhenFull::block));
  for (std::uint32_t i = 0; i < options.executors; ++i) execution.log_to(i, &opened->sink(i));
  return opened;
}

/// With --checked, `untracked` is passed to replay_checked().
Result<Replayed> replay(const Application& application, const ReplayCommandOptions& options,
                        std::optional<UntrackedWrite>& untracked) {
  PosixDisk disk;
  auto start = LOCKSTEP_TRY(find_replay_start(disk, options.data, StartFrom::earliest));
  const std::optional<Genesis>& genesis = start.genesis;
  if (!genesis) return fail(ErrorCode::incomplete, fmt::format("{}: the journal is empty", options.data));
  LOCKSTEP_TRY(check_application(application, *genesis, disk, options.data));
  const auto measured = LOCKSTEP_TRY(measure(disk, options.data, start.position.index + 1, options.stop_before_seq));
  if (measured.corruption_after)
    fmt::print(stderr, "note: the journal is corrupt after the replayed range: {}\n",
               measured.corruption_after->message);
  const auto live = LOCKSTEP_TRY(recorded_by_live_run(disk, options.data));
  RecordedRoots recorded(live.content);
  if (options.stop_before_seq != 0 && options.stop_before_seq <= start.position.seq)
    return fail(ErrorCode::incomplete,
                fmt::format("{}: SEQ is too early: replay starts after seq {}, from the snapshot of batch {}",
                            options.data, start.position.seq, start.position.index));
  auto reader = LOCKSTEP_TRY(JournalReader::open(disk, options.data, start.position.index + 1));

  install_crash_handler();
  auto skips = LOCKSTEP_TRY(read_skips(disk, options.data, measured.has_skips));
  auto execution = LOCKSTEP_TRY(
      start.execution(application, *genesis,
                      {.executors = options.executors,
                       .slabs = 16,
                       .max_batch_bytes = std::max<std::uint32_t>(4096, (measured.largest_bytes + 4095) / 4096 * 4096),
                       .skips = std::move(skips.all)}));
  auto actor_log = LOCKSTEP_TRY(open_actor_log(options, *execution));
  if (start.snapshot) LOCKSTEP_TRY(recorded.begin_at(checkpoint_of(start.snapshot->header())));
  Progress progress("replaying", "messages",
                    options.stop_before_seq != 0 ? options.stop_before_seq - 1 : measured.last_seq);
  ReplaySettings run_options;
  run_options.own_threads = options.threads == "dedicated";
  run_options.from = start.position;
  run_options.stop_before_seq = options.stop_before_seq;
  run_options.on_checkpoint = [&](const Checkpoint& checkpoint) { return recorded.compare(checkpoint); };
  run_options.on_progress = [&](std::uint64_t seq) {
    progress.update(seq);
    return true;
  };
  SystemClock clock;
  const std::int64_t started_ns = clock.steady_ns();
  auto run = options.checked ? replay_checked(reader, *execution, clock, run_options, untracked)
                             : replay_journal(reader, *execution, clock, run_options);
  progress.finish();
  if (actor_log != nullptr) LOCKSTEP_TRY(actor_log->close());
  if (!run) return std::unexpected(run.error());
  Replayed replayed{
      .run = *run,
      .from = start.position,
      .tail = reader.tail(),
      .journal_ends_before = options.stop_before_seq != 0 && options.stop_before_seq - 1 > measured.last_seq,
      .seconds = static_cast<double>(clock.steady_ns() - started_ns) / 1e9};
  if (run->last.index != 0) LOCKSTEP_TRY(recorded.compare_end(run->final_state));
  replayed.compared = recorded.compared();
  replayed.missing = recorded.not_recorded();
  replayed.equal_up_to = recorded.last_equal_batch();
  // A partial replay is expected to end before the hash log does.
  const bool to_the_end = options.mode == ReplayCommandOptions::Mode::verify && options.stop_before_seq == 0;
  if (to_the_end) LOCKSTEP_TRY(check_end(live, options.data, run->last.index));
  replayed.not_compared = why_incomplete(live, recorded, run->last.index, to_the_end);
  return replayed;
}

void print_text(const ReplayCommandOptions& options, const Replayed& replayed) {
  const ReplayResult& run = replayed.run;
  if (replayed.from.index != 0)
    fmt::print("starting from the snapshot of batch {}: the journal no longer starts at batch 1\n",
               with_separators(replayed.from.index));
  fmt::print("replayed {}, {} on {}{} in {:.2f} s ({:.2f} M/s), {}\n",
             pluralize(run.last.index - replayed.from.index, "batch"),
             pluralize(run.end.seq - replayed.from.seq, "message"), pluralize(options.executors, "executor"),
             options.threads == "dedicated" ? "" : " (one thread)", replayed.seconds,
             static_cast<double>(run.handlers) / std::max(replayed.seconds, 1e-9) / 1e6, pluralize(run.traps, "trap"));
  fmt::print("root {}  effects {}  chain {}  at batch {}\n", run.final_state.root.short_hex(),
             run.final_state.effects.short_hex(), run.final_state.chain.short_hex(), run.final_state.batch);
  if (replayed.journal_ends_before)
    fmt::print("reached the end of the journal at seq {}, before seq {}\n", with_separators(run.end.seq),
               with_separators(options.stop_before_seq));
  if (options.checked) fmt::print("checked mode found no untracked writes\n");
  if (replayed.tail) fmt::print("note: {}\n", describe(*replayed.tail));
  if (options.mode != ReplayCommandOptions::Mode::verify) return;
  fmt::print("{} of {} checkpoints were recorded; their root, effects and chain hashes match\n", replayed.compared,
             replayed.compared + replayed.missing);
  if (!replayed.not_compared.empty())
    fmt::print("INCOMPLETE: equal up to batch {}, later batches not compared: {}\n",
               with_separators(replayed.equal_up_to), replayed.not_compared);
}

void print_json(const ReplayCommandOptions& options, const Replayed& replayed) {
  const ReplayResult& run = replayed.run;
  nlohmann::json out{{"schema", "lockstep.replay/1"},
                     {"data", options.data},
                     {"executors", options.executors},
                     {"from_batch", replayed.from.index},
                     {"batches", run.last.index},
                     {"seq", run.end.seq},
                     {"root", run.final_state.root.hex()},
                     {"effects", run.final_state.effects.hex()},
                     {"chain", run.final_state.chain.hex()},
                     {"checkpoints", run.checkpoints},
                     {"compared", replayed.compared},
                     {"not_recorded", replayed.missing},
                     {"equal_up_to_batch", replayed.equal_up_to},
                     {"handlers", run.handlers},
                     {"traps", run.traps},
                     {"checked", options.checked},
                     {"seconds", replayed.seconds}};
  if (options.mode == ReplayCommandOptions::Mode::until) out["journal_ends_before"] = replayed.journal_ends_before;
  if (options.mode == ReplayCommandOptions::Mode::verify) {
    out["checkpoints"] = replayed.compared + replayed.missing;  // Also counts the hash of the final state.
    out["verdict"] = replayed.not_compared.empty() ? "equal" : "incomplete";
    if (!replayed.not_compared.empty()) out["reason"] = replayed.not_compared;
  }
  print_json_line(out);
}

void print_json_failure(const ReplayCommandOptions& options, const Error& error,
                        const std::optional<UntrackedWrite>& write) {
  nlohmann::json out{{"schema", "lockstep.replay/1"},
                     {"data", options.data},
                     {"verdict", error.code == ErrorCode::diverged ? "diverged" : "failed"},
                     {"error", error.message}};
  if (write)
    out["untracked_write"] = {
        {"actor", write->actor}, {"message", write->message}, {"seq", write->seq}, {"field", write->field}};
  print_json_line(out);
}

ExitCode replay_command(const Application& application, ReplayCommandOptions options) {
  std::optional<UntrackedWrite> untracked;
  auto replayed = replay(application, options, untracked);
  if (untracked) {  // A second replay identifies the exact invocation and field.
    options.log_file.clear();
    replayed = replay(application, options, untracked);
  }
  if (!replayed) {
    if (options.json) print_json_failure(options, replayed.error(), untracked);
    return report(replayed.error());
  }
  if (options.json) {
    print_json(options, *replayed);
  } else {
    print_text(options, *replayed);
  }
  const bool incomplete = options.mode == ReplayCommandOptions::Mode::verify && !replayed->not_compared.empty();
  return incomplete ? ExitCode::incomplete : ExitCode::equal;
}

}  // namespace

void add_replay(cli::Command parent, const Application& application) {
  cli::Command group = parent.add("replay", "Replay a journal offline");
  const auto add = [&](const char* name, const char* help, ReplayCommandOptions::Mode mode) {
    auto options = std::make_shared<ReplayCommandOptions>();
    cli::Command command =
        group.add(name, help, [options, &application] { return replay_command(application, *options); });
    options->mode = mode;
    command.text("--data", &options->data, "Data directory").required();
    command.integer("--executors", &options->executors, "Number of executors; does not affect the result", 1, 64);
    command.choice("--threads", &options->threads, "Use a thread per executor (dedicated) or a single thread (one)",
                   {"dedicated", "one"});
    command.text("--log", &options->log_file, "Append cx.log() output to this file");
    command.flag("--checked", &options->checked, "Detect writes that bypass the write barrier, and name the field");
    command.json_flag(&options->json);
    if (mode == ReplayCommandOptions::Mode::until)
      command.integer("SEQ", &options->stop_before_seq, "Stop before the batch that contains this sequence number", 1)
          .required();
  };
  add("run", "Replay the journal and print the final hashes", ReplayCommandOptions::Mode::run);
  add("until", "Replay up to a sequence number", ReplayCommandOptions::Mode::until);
  add("verify", "Replay the journal and compare with the recorded hashes", ReplayCommandOptions::Mode::verify);
}

}  // namespace lockstep
