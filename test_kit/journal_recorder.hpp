// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Writes the batches of a test as a data directory, as if a standalone node had run them. Blocking; not thread-safe.

#include <memory>
#include <string>

#include "journal/format/hash_log.hpp"
#include "journal/write/writer.hpp"
#include "test_kit/inline_replayer.hpp"

namespace lockstep {

class JournalRecorder {
 public:
  /// Creates the directory `path`, whose history starts with the current state of `node`. No batch may exceed
  /// `max_batch_bytes`, a multiple of 4096. All references must outlive the result.
  [[nodiscard]] static Result<JournalRecorder> create(Disk& disk, const std::string& path,
                                                      const Application& application, const Genesis& genesis,
                                                      InlineReplayer& node, std::uint32_t max_batch_bytes);

  /// Stores a batch durably. Call before the node runs it, so that the directory has a batch that crashes.
  [[nodiscard]] Result<void> append(const BatchView& batch);
  [[nodiscard]] Result<void> add_skip(const InvocationId& id);
  /// Saves the node's state as a snapshot.
  [[nodiscard]] Result<void> add_snapshot();
  /// Stores the node's hashes and closes the journal.
  [[nodiscard]] Result<void> finish();

 private:
  JournalRecorder(Disk& disk, std::string path, const Application& application, const Genesis& genesis,
                  InlineReplayer& node)
      : disk_(disk), path_(std::move(path)), application_(application), genesis_(genesis), node_(node) {}

  Disk& disk_;
  std::string path_;
  const Application& application_;
  const Genesis& genesis_;
  InlineReplayer& node_;
  ClusterId cluster_id_;
  std::unique_ptr<HashLog> hashes_;
  std::unique_ptr<JournalWriter> writer_;
};

}  // namespace lockstep
