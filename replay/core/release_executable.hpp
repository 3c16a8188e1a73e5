// SPDX-License-Identifier: Apache-2.0
#pragma once

/// The executable of one release. The file is opened once and is later executed through that file descriptor, so
/// replacing the file cannot change the code between a check and its use. Blocking; thread-safe.

#include <optional>
#include <string>
#include <vector>

#include "base/descriptor.hpp"
#include "base/error.hpp"
#include "cluster/transport/build_id.hpp"
#include "replay/core/history_file.hpp"

namespace lockstep {

/// The largest executable that a backup or a cut can carry.
inline constexpr std::uint64_t max_executable_bytes = std::uint64_t{2} << 30U;

class ReleaseExecutable {
 public:
  /// Opens the file whose name ends in `-RELEASE`, such as bank-8. Returns nullopt if there is none or if `directory`
  /// is "". Fails if there are several, or if all users can change the file or its directory.
  [[nodiscard]] static Result<std::optional<ReleaseExecutable>> find(const std::string& directory,
                                                                     std::uint32_t release);
  /// Opens the executable of a release that `paths` lead to, with the checks of find(). Returns nullopt if there is
  /// none, or if its path now holds another build.
  [[nodiscard]] static Result<std::optional<ReleaseExecutable>> find(const ExecutablePaths& paths,
                                                                     std::uint32_t release);
  /// Opens `file` without any check of who can change it. Messages call it `name`.
  [[nodiscard]] static Result<ReleaseExecutable> open(const std::string& file, std::string name);
  /// Returns the highest N of the files NAME-N in `directory`. Returns 0 if there is none, or if it cannot be read.
  [[nodiscard]] static std::uint32_t newest_in(const std::string& directory);
  /// Opens the executable of this process.
  [[nodiscard]] static Result<ReleaseExecutable> own();

  [[nodiscard]] const std::string& path() const { return path_; }
  /// Returns a path to the open file, for ChildOptions::file.
  [[nodiscard]] std::string descriptor_path() const { return "/proc/self/fd/" + std::to_string(file_.get()); }
  [[nodiscard]] int descriptor() const { return file_.get(); }
  /// Returns the size of the file, or 0 unless it is a regular file.
  [[nodiscard]] std::uint64_t bytes() const;
  [[nodiscard]] cluster::BuildId build() const { return cluster::build_of(file_.get()); }

  /// Replaces this process, and returns only on failure. `arguments` exclude the program name.
  [[nodiscard]] Error exec(std::vector<std::string> arguments) const;
  /// Runs a child process and returns its exit status. Its stdout goes to `output_file`, unless that is empty. See
  /// ChildOptions::variables.
  [[nodiscard]] Result<int> run(std::vector<std::string> arguments, const std::string& output_file = {},
                                std::vector<std::string> variables = {}) const;

 private:
  ReleaseExecutable(std::string path, Descriptor file) : path_(std::move(path)), file_(std::move(file)) {}

  std::string path_;
  Descriptor file_;
};

}  // namespace lockstep
