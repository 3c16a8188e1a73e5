// SPDX-License-Identifier: Apache-2.0
#pragma once

/// The three processes of `replay gdb`: gdb itself, the replay that it debugs, and an inspector that decodes state for
/// it.

#include <cstdio>
#include <nlohmann/json_fwd.hpp>
#include <string>
#include <vector>

#include "base/error.hpp"
#include "lockstep/application.hpp"
#include "replay/core/data_directory.hpp"
#include "runtime/crash/symbolizer.hpp"

namespace lockstep::gdb {

// The replay that runs under gdb. debuggee.py controls it through one variable, lockstep_gdb_control, and a breakpoint
// on lockstep_gdb_pause(). The lockstep library needs no debug information for this, and gdb calls no function in this
// process.

/// Progress callback. Receives the sequence number that the replay has reached. Receives nullopt when the replay pauses
/// for gdb, so that a progress display can be cleared before gdb prints.
using OnProgress = std::function<void(std::optional<std::uint64_t> seq)>;

extern "C" void lockstep_gdb_pause();

/// Replays the journal on the calling thread. Call at most once in a process.
[[nodiscard]] Result<void> run_debuggee(const DataDirectory& directory, const Application& application,
                                        const OnProgress& on_progress);

/// Answers the requests of gdb's Python modules, so that they need not know any byte layout. It runs in a second
/// process of the debugged executable, and so also works after the debugged process has crashed. Not thread-safe.
///
/// A request is a line of JSON, followed by `bytes` bytes. Its "method" selects the function that answer() calls. The
/// reply is a line of JSON with "result" or "error".
class Inspector {
 public:
  Inspector(const DataDirectory& directory, const Application& application, OnProgress on_progress)
      : directory_(directory), application_(application), on_progress_(std::move(on_progress)) {}

  /// Reads requests from stdin until it ends, and writes the replies to `replies`.
  void serve(std::FILE* replies);

 private:
  using Json = nlohmann::json;

  Result<Json> answer(const Json& request);
  void reply(const Result<Json>& result);

  /// Converts a journal position, given as text, to the invocation or record at which gdb should stop.
  Result<Json> position(const Json& request) const;
  /// Describes a handler call for gdb. The request's binary data (bytes_) is the message that the handler received.
  Result<Json> invocation(const Json& request) const;
  /// Receives a copy of the actor's memory from gdb, and keeps it for later container() and state() requests.
  Result<Json> image();
  /// Returns a container's size and element offsets, or a scalar's text. The request carries the object's raw bytes.
  Result<Json> container(const Json& request);
  /// Formats the part of the running actor's state that the request's field path selects.
  Result<Json> state(const Json& request) const;
  /// Returns the innermost frame of a call stack that is in user code. The request gives each frame's address as an
  /// offset from the function lockstep_gdb_pause().
  Result<Json> user_frame(const Json& request);
  /// Returns the indexes of the request's frames that are in the user's code and inside the handler. The request gives
  /// the function and the file of each frame, innermost first.
  static Json user_frames(const Json& request);
  /// Replays the journal from the request's batch, up to the first batch in which an exception causes a trap. Returns
  /// the last replayed batch, and the batch, sequence number and call stack of each such trap.
  Result<Json> thrown_traps(const Json& request);
  /// Finds the next handler call that changes the value at the request's field path, by replaying the journal. This
  /// must be the last request that the Inspector receives.
  Result<Json> next_change(const Json& request);

  [[nodiscard]] Result<ActorPath> path_of(const Json& request) const;

  const DataDirectory& directory_;
  const Application& application_;
  OnProgress on_progress_;
  Symbolizer symbolizer_;
  std::FILE* replies_ = nullptr;
  std::vector<std::byte> bytes_;  // The binary data that followed the current request's JSON line.
  // A copy of the actor's arena. container() appends the bytes of the container that gdb asked about.
  std::vector<std::byte> image_;
  std::size_t arena_bytes_ = 0;
};

struct LaunchOptions {
  std::string debugger = "gdb";
  std::string data;
  std::string position;
  std::string watch;  ///< The value to watch, such as `bank.Branch/3.accounts[19]`, or empty.
  /// Extra gdb arguments. Commands in them run after the replay reaches `position`.
  std::vector<std::string> arguments;
};

/// Replaces this process with gdb, which loads the Python modules of this folder and debugs this executable. The
/// modules are embedded in the library. Returns only on failure.
[[nodiscard]] Result<void> launch(const LaunchOptions& options);

}  // namespace lockstep::gdb
