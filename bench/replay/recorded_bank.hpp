// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Records and replays a journal of deposits and transfers among 10,000 bank accounts.

#include <cstdint>
#include <string>

namespace lockstep::bench {

struct Recording {
  std::uint64_t messages = 0;  ///< Client requests only.
  std::uint64_t bytes = 0;     ///< Journal size.
  double seconds = 0;          ///< From the first request to the last reply.
};

/// Creates `directory` with about `bytes` of journal from pre-encoded requests. One thread sequences, writes the
/// journal and reads replies. The executor has its own thread.
[[nodiscard]] Recording record_bank(const std::string& directory, std::uint64_t bytes);

/// Replays the journal with one thread per executor and returns the elapsed seconds. With 0 executors, runs on the
/// calling thread. Exits if a checkpoint differs from the hash log.
[[nodiscard]] double replay_bank(const std::string& directory, std::uint32_t executors, const Recording& recording);

}  // namespace lockstep::bench
