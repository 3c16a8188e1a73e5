// SPDX-License-Identifier: Apache-2.0
#pragma once

/// The file `history.json` holds what a directory's journal cannot say about itself. A node lists its executables
/// there. A cut, a bundle and the copy of a backup also list the breaks whose records they may lack, and the gaps of
/// their source. No node depends on the file. Its content is untrusted. Blocking.

#include <cstdint>
#include <map>
#include <nlohmann/json_fwd.hpp>
#include <string>
#include <vector>

#include "base/error.hpp"
#include "journal/disk/disk.hpp"
#include "journal/format/history_break.hpp"

namespace lockstep {

inline constexpr const char* history_file_name = "history.json";

/// Batches whose results may differ from what clients were told.
struct KnownBreak {
  HistoryBreak range = {};
  bool is_fence = false;  ///< No operator has decided yet. The member that wrote the batches has diverged.
  std::map<std::uint64_t, std::string> told = {};  ///< The replies that clients got, by seq, where they are recorded.

  [[nodiscard]] std::string text() const;
};
void to_json(nlohmann::json& out, const KnownBreak& known);

/// Records that a copy lacks, or that a command could not replay.
struct LeftOut {
  std::uint64_t first_seq = 0;
  std::uint64_t last_seq = 0;
  std::string reason = {};  ///< Follows the word "because".

  /// Returns text such as "seq 5 to 9 were left out, because ...".
  [[nodiscard]] std::string text() const;
};
void to_json(nlohmann::json& out, const LeftOut& left_out);

/// Where the nodes that wrote a directory had their executables.
struct ExecutablePaths {
  struct File {
    std::string path;
    std::string build;  ///< BuildId::text(). The path may hold another build by now.
    friend bool operator==(const File&, const File&) = default;
  };
  std::string releases = {};                 ///< The setting `[node] releases`, as an absolute path.
  std::map<std::uint32_t, File> files = {};  ///< By Genesis::executable_number().

  friend bool operator==(const ExecutablePaths&, const ExecutablePaths&) = default;
};

struct HistoryFile {
  std::vector<KnownBreak> breaks = {};
  std::vector<LeftOut> gaps = {};
  ExecutablePaths paths = {};
  /// This user or root has written `paths`, on this host and into this very directory. Otherwise they came with the
  /// data. The proof covers the directory's inode, its birth time (statx(2)) and the machine ID (machine-id(5)), none
  /// of which a copy or an archive can set.
  bool is_local = false;
};

/// Returns an empty content if the directory has no such file.
[[nodiscard]] Result<HistoryFile> read_history_file(Disk& disk, const std::string& directory);
/// Replaces the file, atomically and durably. Omits the paths unless `content.is_local`.
[[nodiscard]] Result<void> write_history_file(Disk& disk, const std::string& directory, const HistoryFile& content);

/// Records in `directory` that this process runs its newest release, if that has the digest `application`. `releases`
/// is the node's setting, and may be empty. Writes only if that changes the file, and only logs a failure.
void record_own_executable(const std::string& directory, std::uint64_t application, const std::string& releases);

}  // namespace lockstep
