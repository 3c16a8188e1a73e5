// SPDX-License-Identifier: Apache-2.0
#include "replay/variation/stream_replay.hpp"

#include <fmt/format.h>
#include <unistd.h>

#include <cerrno>
#include <filesystem>
#include <map>

#include "base/system_error.hpp"
#include "journal/disk/posix_disk.hpp"
#include "replay/history/invocation_recorder.hpp"
#include "replay/process_support.hpp"
#include "replay/state/save_snapshot.hpp"
#include "replay/variation/record_stream.hpp"
#include "replay/variation/variation.hpp"

namespace lockstep {
namespace {

/// Writes one frame to the parent's pipe. Ignores errors, because SIGPIPE ends this process if the parent has exited.
void send_frame(std::string_view kind, std::uint64_t number, std::string_view body) {
  const std::string frame = fmt::format("{} {} {}\n{}", kind, number, body.size(), body);
  for (std::string_view rest = frame; !rest.empty();) {
    const ssize_t written = ::write(record_stream_descriptor, rest.data(), rest.size());
    if (written < 0 && errno != EINTR) return;
    if (written > 0) rest.remove_prefix(static_cast<std::size_t>(written));
  }
}

/// Reports the handler calls of a replay to the parent process, in one frame per batch (see record_stream.hpp).
class BatchStreamer {
 public:
  BatchStreamer(Replayer& replayer, const StreamSettings& settings)
      : replayer_(replayer),
        settings_(settings),
        recorder_(
            replayer,
            [this](const InvocationRecord& record) {
              return is_described(record) ? RecordDetail::full : RecordDetail::digest;
            },
            [this](InvocationRecord&& record) { add(record); }),
        conditions_(settings.variation, replayer.execution()) {}

  /// Sends the batches that all executors have finished.
  void flush() {
    while (!bodies_.empty() && bodies_.begin()->first <= replayer_.execution().pool().executed_by_all()) {
      send_frame("batch", bodies_.begin()->first, bodies_.begin()->second);
      bodies_.erase(bodies_.begin());
    }
  }

  [[nodiscard]] const std::string& shortfall() const { return conditions_.shortfall(); }

 private:
  [[nodiscard]] bool is_described(const InvocationRecord& record) const {
    return settings_.describe_all || settings_.described_batches.contains(record.id.batch);
  }

  void add(const InvocationRecord& record) {
    if (record.id.batch > settings_.last_batch) return;
    flush();
    std::string& body = bodies_[record.id.batch];
    if (CallChecker* const checker = conditions_.call_checker()) {
      const auto call = checker->take_finding();
      if (call && reported_.emplace(record.address.type, record.message_type, record.kind).second)
        append(body, record, encode_forbidden_call(call->what + call->backtrace_text()));
    } else {
      append(body, record, is_described(record) ? encode_results(record) : "");
    }
  }

  void append(std::string& body, const InvocationRecord& record, std::string_view results) const {
    const InvocationDigest digest = settings_.describe_all ? InvocationDigest{} : record.digest;
    fmt::format_to(std::back_inserter(body), "{}\t{}\t{} {}\t{}\t{:x}.{:x}\t{}\t{}\n", record.id.text(),
                   replayer_.directory().name_of(record.address), invocation_kind_name(record.kind),
                   replayer_.application().message_name(record.message_type), record.request ? record.request->seq : 0,
                   digest.state, digest.effects, record.message.json, results);
  }

  Replayer& replayer_;
  const StreamSettings& settings_;
  InvocationRecorder recorder_;
  VariedConditions conditions_;
  // The handlers for which a forbidden call was already reported.
  std::set<std::tuple<std::uint32_t, std::uint32_t, InvocationKind>> reported_;
  // Output that has not been sent yet, by batch index. Several batches can be in progress, because executors that
  // exchange no messages do not wait for each other.
  std::map<std::uint64_t, std::string> bodies_;
};

/// Saves the state as a snapshot in a temporary directory, and restarts this program with exec() to continue the replay
/// from that snapshot. Returns only after an error.
Result<void> continue_in_new_process(Replayer& replayer, StreamSettings settings) {
  const std::string directory = LOCKSTEP_TRY(make_temporary_directory("lockstep-restore"));
  auto saved = save_snapshot(replayer, directory);
  if (saved) {
    settings.saved_snapshot = directory + '/' + snapshot_name(replayer.position().batch);
    settings.restore_batches.erase(settings.restore_batches.begin());
    execl("/proc/self/exe", program_invocation_name, "replay", "stream", settings.encode().c_str(), nullptr);
    saved = system_failure("execute", program_invocation_name, errno);
  }
  std::filesystem::remove_all(directory);
  return saved;
}

Result<void> stream_frames(const Application& application, const StreamSettings& settings) {
  PosixDisk disk;
  const auto directory = LOCKSTEP_TRY(DataDirectory::open(disk, settings.data, application));
  auto opened = Replayer::open(
      directory, application, settings.from_batch,
      {.executors = settings.variation == "executors" ? 3U : 1U, .snapshot_file = settings.saved_snapshot});
  if (!settings.saved_snapshot.empty() && ::unlink(settings.saved_snapshot.c_str()) == 0)
    ::rmdir(std::filesystem::path(settings.saved_snapshot).parent_path().c_str());
  const auto replayer = LOCKSTEP_TRY(std::move(opened));
  if (settings.saved_snapshot.empty())
    send_frame("start", record_stream_version, std::to_string(replayer->start().batch));

  BatchStreamer streamer(*replayer, settings);
  const bool restores = settings.variation == "restore" && !settings.restore_batches.empty();
  const std::uint64_t last = std::min(settings.last_batch, restores ? *settings.restore_batches.begin() : UINT64_MAX);
  LOCKSTEP_TRY(replayer->run_through(last));
  streamer.flush();
  if (last < settings.last_batch) return continue_in_new_process(*replayer, settings);

  StreamEnd end{.hashes = replayer->hashes().root.hex() + replayer->hashes().effects.hex(),
                .shortfall = streamer.shortfall()};
  if (settings.variation == "restore" && settings.saved_snapshot.empty())
    end.shortfall = "the journal has too few batches to restart from a snapshot";
  if (settings.variation == "repeat") end.verification = LOCKSTEP_TRY(replayer->verify());
  send_frame("end", 0, end.encode());
  return {};
}

}  // namespace

Result<void> stream_replay(const Application& application, std::string_view settings) {
  const auto decoded = LOCKSTEP_TRY(StreamSettings::decode(settings));
  auto done = stream_frames(application, decoded);
  if (!done) send_frame("error", static_cast<std::uint64_t>(done.error().code), done.error().message);
  return done;
}

}  // namespace lockstep
