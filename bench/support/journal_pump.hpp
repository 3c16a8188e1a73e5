// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Feeds a batch pool to a journal writer, for benchmarks of the journal without Raft. Single-threaded.

#include "bench/support/fatal.hpp"
#include "journal/write/writer.hpp"
#include "runtime/core/agent.hpp"
#include "runtime/core/batch_pool.hpp"

namespace lockstep::bench {

class JournalPump {
 public:
  JournalPump(JournalWriter& writer, BatchPool& pool, Durability durability)
      : writer_(writer), pool_(pool), durability_(durability) {}

  int do_work(const Now& now) {
    int done = writer_.poll(now.steady_ns);
    if (writer_.failure()) fatal(writer_.failure()->message);
    for (; writer_.appended_index() < pool_.sealed() && writer_.can_append(); ++done)
      writer_.append(pool_.view(writer_.appended_index() + 1));
    pool_.publish_committed(durability_ == Durability::fsync   ? writer_.durable_index()
                            : durability_ == Durability::write ? writer_.written_index()
                                                               : writer_.appended_index());
    pool_.publish_durable(writer_.durable_index());
    return done;
  }

 private:
  JournalWriter& writer_;
  BatchPool& pool_;
  Durability durability_;
};

}  // namespace lockstep::bench
