// SPDX-License-Identifier: Apache-2.0
#pragma once

/// TestInput holds everything that a TestKit has executed, so that the test can be run again: the starting state, the
/// batches and the queries. It also reads the recorded journal of TestKitOptions::journal.
///
/// Every function throws TestFailure if that journal cannot be used. Not thread-safe.

#include <memory>
#include <optional>
#include <string>
#include <vector>

#include "journal/disk/posix_disk.hpp"
#include "lockstep/test_kit.hpp"
#include "replay/history/data_directory.hpp"
#include "replay/inline_replayer.hpp"
#include "replay/memory_journal.hpp"
#include "replay/replay_start.hpp"
#include "replay/write_checker.hpp"

namespace lockstep {

class TestInput {
 public:
  TestInput(const Application& application, const TestKitOptions& options);
  TestInput(const TestInput&) = delete;
  TestInput& operator=(const TestInput&) = delete;

  [[nodiscard]] MemoryJournal& journal() { return *journal_; }
  /// Returns a new replayer that holds the test's initial state, ready to run the first batch of journal().
  [[nodiscard]] std::unique_ptr<InlineReplayer> start(InlineReplayer::Options options);
  /// Records a query that ran after the last batch.
  void add_query(const Address& to, std::uint32_t message_type, std::span<const std::byte> payload,
                 Principal principal);

  /// Writes the state of `live` as a snapshot in `directory`, and returns the path of the file.
  [[nodiscard]] std::string save_snapshot(InlineReplayer& live, const std::string& directory);

  /// Resolves a position in the recorded journal, like DataDirectory::resolve().
  [[nodiscard]] Position find_recorded(const std::string& position) const;
  /// Appends the next recorded batch to journal() and returns it.
  [[nodiscard]] BatchView take_recorded();
  /// Compares the hashes of `live` with the recorded hash log. Returns "" if they match, and otherwise the reason.
  [[nodiscard]] std::string compare_with_recorded(InlineReplayer& live);

  /// Runs the batches again on several executors. Returns where the hashes first differ from `live`, or "".
  [[nodiscard]] std::string compare_with_rerun(InlineReplayer& live);
  /// Runs the test's input again to find which handler call made `write`, a write that bypassed the undo log, and which
  /// field it changed. Returns `write` with these details added.
  [[nodiscard]] UntrackedWrite trace_write(UntrackedWrite write);

 private:
  struct PastQuery {
    std::size_t batches = 0;  ///< Number of batches that ran before the query.
    Delivery delivery;        ///< Its payload is unset; the bytes are in the next field.
    std::vector<std::byte> payload;
  };

  [[nodiscard]] Result<void> open_recorded(const TestKitOptions& options);
  [[nodiscard]] Result<void> open_snapshot(const TestKitOptions& options);
  void require_only_recorded() const;
  [[nodiscard]] std::string first_difference();

  const Application& application_;
  std::optional<MemoryJournal> journal_;
  std::vector<PastQuery> queries_;

  // The recorded journal.
  PosixDisk disk_;
  std::optional<DataDirectory> directory_;
  ReplayStart start_;
  std::optional<JournalReader> reader_;
  std::vector<InvocationId> skips_;
  std::size_t recorded_batches_ = 0;  // Number of batches that take_recorded() has returned.
};

}  // namespace lockstep
