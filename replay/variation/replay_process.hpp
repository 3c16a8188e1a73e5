// SPDX-License-Identifier: Apache-2.0
#pragma once

/// A ReplayProcess starts a child process that replays a journal, and reads the child's output (see record_stream.hpp).
/// The child blocks when its pipe is full, so memory use does not depend on the length of the journal. Not thread-safe,
/// and unusable after an error.

#include <sys/types.h>

#include <chrono>
#include <cstdio>
#include <memory>

#include "base/descriptor.hpp"
#include "replay/variation/record_stream.hpp"

namespace lockstep {

inline constexpr const char* this_program = "/proc/self/exe";

class ReplayProcess {
 public:
  static constexpr std::uint64_t no_batch = UINT64_MAX;

  ReplayProcess() = default;
  /// Kills the child if it is still running.
  ~ReplayProcess();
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
  /// Returns the child's encoded records of the handler calls in the current batch (see record_stream.hpp). The view is
  /// valid until advance(). A second call returns an empty view.
  [[nodiscard]] std::string_view take_body() { return std::exchange(body_, {}); }
  [[nodiscard]] const StreamEnd& end() const { return end_; }

 private:
  struct FrameHeader {
    std::string kind;
    std::uint64_t number;
  };

  [[nodiscard]] Result<FrameHeader> read_frame(std::chrono::seconds patience);
  [[nodiscard]] Result<void> read_more(std::chrono::seconds patience);
  [[nodiscard]] std::unexpected<Error> explain_exit();
  [[nodiscard]] std::unexpected<Error> not_a_replayer() const;
  [[nodiscard]] std::string last_output() const;

  std::string program_;
  pid_t pid_ = 0;
  Descriptor pipe_;
  std::unique_ptr<std::FILE, int (*)(std::FILE*)> error_output_{nullptr, std::fclose};
  std::string buffer_;
  std::string_view unread_;  // The part of buffer_ that has not been parsed yet.
  std::string_view body_;
  std::optional<std::uint64_t> start_batch_;
  std::uint64_t batch_ = 0;
  StreamEnd end_;
};

}  // namespace lockstep
