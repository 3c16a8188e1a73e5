// SPDX-License-Identifier: Apache-2.0
#pragma once

/// The protocol between a command that compares replays and the child processes that run them, which can be other
/// builds. A child is started as `PROGRAM replay stream SETTINGS` and writes frames to descriptor 3. A frame is the
/// line `KIND NUMBER BYTES`, followed by a body of that size:
///
///     start VERSION   The body is the index of the batch after which the replay starts.
///     batch INDEX     One StreamedInvocation per line, in execution order. Batches without invocations may be omitted.
///                     The replay named "calls" lists only the invocations that made a forbidden call.
///     end 0           A StreamEnd as JSON.
///     error CODE      An error message. It can replace any other frame.
///
/// A child that follows a live history takes only its initial state from the data directory. It reads the batches from
/// stdin, each as a BatchHeader and a payload. It sends no `end` frame, and omits no `batch` frame. That frame of a
/// checkpoint is preceded by:
///
///     hashes INDEX    A StreamedHashes as JSON.
///
/// If the variable LOCKSTEP_DELIVERIES is set, descriptor 4 is a DeliveryFile. The replay named "build" reads it.
/// That replay finds the baseline's executable in LOCKSTEP_BASELINE, and has it save the hosted objects for a
/// migration.

#include <chrono>
#include <cstdint>
#include <cstdio>
#include <memory>
#include <set>
#include <string>
#include <string_view>
#include <vector>

#include "base/child_process.hpp"
#include "base/descriptor.hpp"
#include "base/error.hpp"
#include "lockstep/application.hpp"
#include "replay/core/replayer.hpp"
#include "replay/debugger/invocation_record.hpp"

namespace lockstep {

inline constexpr std::uint64_t record_stream_version = 2;
inline constexpr int record_stream_descriptor = 3;

struct StreamSettings {
  static constexpr std::uint64_t endless = UINT64_MAX;  ///< As `last_batch`, makes the child read batches from stdin.

  std::string data = {};
  std::string variation = "repeat";
  std::uint64_t from_batch = 0;  ///< Passed to Replayer::open().
  std::uint64_t last_batch = 0;
  bool describe_all = false;  ///< Sends the message and results of every invocation, instead of digests.
  /// For these batches, sends messages and results as well as digests.
  std::set<std::uint64_t> described_batches = {};
  /// If `variation` is "restore", the child saves a snapshot after each of these batches and continues in a new
  /// process.
  std::set<std::uint64_t> restore_batches = {};
  /// Path of the snapshot that the previous process saved. For the variation "save", the directory for its result.
  std::string saved_snapshot = {};
  // A program of version 0.6 ignores the next two fields.
  std::string start_file = {};  ///< See DataDirectory::only().
  InvocationId unskip = {};     ///< The variation "build" runs this invocation although it was skipped.
  int delivery_file = -1;       ///< The DeliveryFile of one baseline and one other build, or -1. It is not encoded.

  [[nodiscard]] std::string encode() const;
  [[nodiscard]] static Result<StreamSettings> decode(std::string_view text);
};

struct StreamEnd {
  /// The hash of the final state, in hex. Empty if the child has migrated it to a new release.
  /// In the matrix, `+` and a digest of the hosted objects follow if any of them has unsaved changes.
  std::string root = {};
  std::string effects = {};
  Verification verification = {};  ///< The comparison with the node's hash log.
  /// Why the replay could not fully apply its variation (such as a shifted clock), or empty.
  std::string shortfall = {};

  [[nodiscard]] std::string encode() const;
  [[nodiscard]] static Result<StreamEnd> decode(std::string_view text);
};

/// The hashes of a checkpoint, in hex.
struct StreamedHashes {
  std::string root;  ///< Empty if the child has migrated the state to a new release.
  std::string effects;
  friend bool operator==(const StreamedHashes&, const StreamedHashes&) = default;
};

/// The results of one batch in an endless replay.
struct StreamedBatch {
  std::uint64_t index = 0;
  std::string invocations = {};               ///< See parse_invocations().
  std::optional<StreamedHashes> hashes = {};  ///< Set if the batch is a checkpoint.
};

/// One handler call, as reported by a replay in a child process. The child sends one frame per batch, with one line of
/// tab-separated columns per call. The views point into the frame.
struct StreamedInvocation {
  std::string_view id;
  std::string_view actor;
  std::string_view handler;  ///< The kind and the message type, such as `request bank.Deposit`.
  std::string_view seq;      ///< Sequence number of the request that caused the invocation; 0 for a timer.
  std::string_view digest;
  std::string_view message;  ///< This column and the next are empty unless StreamSettings requests them.
  std::string_view results;  ///< See encode_results().

  /// Returns the actor, handler and seq columns, which are used to pair up the invocations of two replays. `id` is
  /// unsuitable, because it shifts if one replay runs an extra invocation earlier in the batch.
  [[nodiscard]] std::string_view key() const { return {actor.data(), seq.data() + seq.size()}; }
};

/// Parses the body of a frame that describes one batch, and returns the batch's handler invocations.
[[nodiscard]] Result<std::vector<StreamedInvocation>> parse_invocations(std::string_view body);

/// One result of an invocation that differs between two replays. `baseline` or `other` is nullopt if that replay lacks
/// the result.
struct DifferingResult {
  std::string kind;  ///< "field", "timer", "trap", "stop", "link", "forbidden_call" or an EffectRecord::kind.
  std::string name;  ///< The path of a field, or the target of a message.
  std::optional<std::string> baseline = {};
  std::optional<std::string> other = {};
  /// The parts that differ, such as `~.cents`. `+` marks a part that only the other replay has, and `-` the reverse.
  std::set<std::string> parts = {};

  /// Returns true if both replays have the result, and it differs only by further fields in the other replay.
  [[nodiscard]] bool only_adds_fields() const;
  /// Returns the name under which a summary counts the result.
  [[nodiscard]] std::string counted_kind() const { return only_adds_fields() ? "added" : kind; }
};

/// Encodes the results of an invocation, such as changed fields and sent messages, as JSON. Each has a kind, name, text
/// and exact value. Log lines are omitted. `record` must have been recorded with RecordDetail::full.
[[nodiscard]] std::string encode_results(const InvocationRecord& record);
/// Encodes `report` in the format of encode_results(), as one result of the kind "forbidden_call".
[[nodiscard]] std::string encode_forbidden_call(const std::string& report);
/// Replaces the exact value of an unknown FieldValue. Equal encodings that contain it do not prove equal results.
inline constexpr std::string_view unknown_result = "(unknown)";
/// Compares two strings from encode_results(). Either may be empty. Fails with ErrorCode::incomplete if a value is
/// unknown in both.
[[nodiscard]] Result<std::vector<DifferingResult>> compare_results(std::string_view baseline, std::string_view other);

inline constexpr const char* this_program = "/proc/self/exe";

/// A ReplayProcess starts a child process that replays a journal, and reads the child's output.
/// The child blocks when its pipe is full, so memory use does not depend on the length of the journal. Not thread-safe,
/// and unusable after an error.
class ReplayProcess {
 public:
  static constexpr std::uint64_t no_batch = UINT64_MAX;

  ReplayProcess() = default;
  ReplayProcess(const ReplayProcess&) = delete;
  ReplayProcess& operator=(const ReplayProcess&) = delete;

  [[nodiscard]] Result<void> start(const std::string& program, const StreamSettings& settings);
  /// Reads the next batch, or the end of the stream. Fails if the child sends nothing for `patience`, unless that is
  /// zero. If a handler crashed, the error has ErrorCode::diverged and contains the child's report.
  [[nodiscard]] Result<void> advance(std::chrono::seconds patience = {});

  /// Returns the batch after which the replay started. Valid after the first advance().
  [[nodiscard]] std::uint64_t start_batch() const { return start_batch_.value_or(0); }
  /// Returns the index of the current batch, or no_batch at the end.
  [[nodiscard]] std::uint64_t batch() const { return batch_; }
  /// Returns the child's encoded records of the handler calls in the current batch. The view is
  /// valid until advance(). A second call returns an empty view.
  [[nodiscard]] std::string_view take_body() { return std::exchange(body_, {}); }
  [[nodiscard]] const StreamEnd& end() const { return end_; }

  // An endless replay uses these two functions instead of advance(). They do not wait for the child.

  /// Queues the next batch for the child.
  void send(const BatchView& batch);
  /// Returns the results of the next batch once they are complete. The first result has no invocations, and reports
  /// that the child has loaded the state after its `index`. Fails like advance().
  [[nodiscard]] Result<std::optional<StreamedBatch>> poll();

 private:
  struct FrameHeader {
    std::string kind;
    std::uint64_t number;
  };

  [[nodiscard]] Result<FrameHeader> read_frame(std::chrono::seconds patience);
  [[nodiscard]] Result<std::optional<FrameHeader>> poll_frame();
  [[nodiscard]] Result<std::optional<FrameHeader>> take_frame();
  [[nodiscard]] Result<void> accept_start(const FrameHeader& frame);
  void write_input();
  [[nodiscard]] Result<void> read_more(std::chrono::seconds patience);
  [[nodiscard]] std::unexpected<Error> explain_exit();
  [[nodiscard]] std::unexpected<Error> not_a_replayer() const;
  [[nodiscard]] std::string last_output() const;

  std::string program_;
  Descriptor pipe_;
  std::unique_ptr<std::FILE, int (*)(std::FILE*)> error_output_{nullptr, std::fclose};
  ChildProcess child_;
  std::string buffer_;
  std::string_view unread_;  // The part of buffer_ that has not been parsed yet.
  std::string_view body_;
  std::optional<std::uint64_t> start_batch_;
  std::uint64_t batch_ = 0;
  StreamEnd end_;

  // Only for an endless replay.
  Descriptor input_;
  std::string queued_;
  std::size_t written_bytes_ = 0;  // Of queued_.
  std::optional<StreamedHashes> hashes_;
};

/// Runs the next batch on an Execution that has one executor. Returns the hashes if the batch is a checkpoint.
[[nodiscard]] std::optional<Checkpoint> run_committed_batch(Execution& execution, const BatchView& batch);

/// Replays a journal in a child process, and sends the results to the parent. `settings` is an
/// encoded StreamSettings. This function permanently replaces library functions in the process. A replay that tests
/// snapshot restores also restarts the process with exec() after each batch in StreamSettings::restore_batches.
[[nodiscard]] Result<void> stream_replay(const Application& application, std::string_view settings);

}  // namespace lockstep
