// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Records and replays a journal of deposits and transfers among 10,000 bank accounts.

#include <cstdint>
#include <string>

namespace lockstep::bench {

enum class Handlers {
  bank,  ///< The bank example.
  slow,  ///< One actor per account, whose handlers compute for about 2 microseconds. A transfer sends a message.
};

struct Recording {
  Handlers handlers = Handlers::bank;
  std::uint64_t messages = 0;  ///< Number of client requests. Messages between actors are not counted.
  std::uint64_t bytes = 0;     ///< Journal size.
  double seconds = 0;          ///< From the first request to the last reply.
};

/// Runs the bank until it has written about `bytes` of journal to the new `directory`. The calling thread orders the
/// pre-encoded requests, writes the journal and reads replies. A second thread runs the actors.
[[nodiscard]] Recording record_bank(const std::string& directory, std::uint64_t bytes, Handlers handlers);

/// Replays the journal with one thread per executor and returns the elapsed seconds. With 0 executors, runs on the
/// calling thread. Exits if a state hash differs from the one recorded in the original run.
[[nodiscard]] double replay_bank(const std::string& directory, std::uint32_t executors, const Recording& recording);

}  // namespace lockstep::bench
