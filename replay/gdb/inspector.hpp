// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Answers the requests of gdb's Python modules, so that they need not know any byte layout. It runs in a second
/// process of the debugged executable, and so also works after the debugged process has crashed. Not thread-safe.
///
/// A request is a line of JSON, followed by `bytes` bytes. Its "method" selects the function that answer() calls. The
/// reply is a line of JSON with "result" or "error".

#include <cstdio>
#include <nlohmann/json_fwd.hpp>
#include <vector>

#include "lockstep/application.hpp"
#include "replay/gdb/debuggee.hpp"
#include "replay/history/data_directory.hpp"
#include "runtime/executor/symbolizer.hpp"

namespace lockstep::gdb {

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
  /// Describes an invocation. bytes_ holds its message payload.
  Result<Json> invocation(const Json& request) const;
  /// Stores the request's binary data as the copy of the actor's arena that container() and state() read.
  Result<Json> image();
  /// Returns a container's size and element offsets, or a scalar's text. The request carries the object's raw bytes.
  Result<Json> container(const Json& request);
  /// Formats the part of the running actor's state that the request's field path selects.
  Result<Json> state(const Json& request) const;
  /// Returns the innermost frame of a call stack that is in user code. The request gives each frame's address as an
  /// offset from the function lockstep_gdb_pause().
  Result<Json> user_frame(const Json& request);
  /// Replays to the next invocation that changes the value at a path. No further request may follow this one.
  Result<Json> next_change(const Json& request);

  [[nodiscard]] Result<ActorPath> path_of(const Json& request) const;

  const DataDirectory& directory_;
  const Application& application_;
  OnProgress on_progress_;
  Symbolizer symbolizer_;
  std::FILE* replies_ = nullptr;
  std::vector<std::byte> bytes_;  // The binary data that followed the current request's JSON line.
  std::vector<std::byte> image_;  // The arena, followed by the object of the last container() request.
  std::size_t arena_bytes_ = 0;
};

}  // namespace lockstep::gdb
