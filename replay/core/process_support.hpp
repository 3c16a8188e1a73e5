// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Functions for the commands that start another program.

#include <sys/prctl.h>
#include <unistd.h>
#include <cerrno>
#include <csignal>
#include <cstdlib>
#include <fstream>
#include <string>
#include <vector>

#include "base/system_error.hpp"

namespace lockstep {

/// Returns the null-terminated array that exec() takes. The result points into `words`.
[[nodiscard]] inline std::vector<char*> argv_of(std::vector<std::string>& words) {
  std::vector<char*> argv;
  for (std::string& word : words) argv.push_back(word.data());
  argv.push_back(nullptr);
  return argv;
}

/// Returns the arguments of this process, without the program name.
[[nodiscard]] inline std::vector<std::string> own_arguments() {
  std::ifstream file("/proc/self/cmdline");
  std::vector<std::string> words;
  std::string word;
  for (std::getline(file, word, '\0'); std::getline(file, word, '\0');) words.push_back(word);
  return words;
}

/// Makes this process die with its parent thread, and makes the kernel kill it first if memory runs out.
inline void become_expendable_child() {
  ::prctl(PR_SET_PDEATHSIG, SIGKILL);
  std::ofstream("/proc/self/oom_score_adj") << 1000;
}

/// Creates a private directory in $TMPDIR, /tmp or /dev/shm, and returns its path. The caller must remove it.
[[nodiscard]] inline Result<std::string> make_temporary_directory(std::string_view prefix) {
  const char* const parent = std::getenv("TMPDIR");
  const char* const fallback = ::access("/tmp", W_OK) == 0 ? "/tmp" : "/dev/shm";
  std::string path = parent != nullptr && *parent != '\0' ? parent : fallback;
  path.append("/").append(prefix).append("-XXXXXX");
  if (::mkdtemp(path.data()) == nullptr) return system_failure("create", path, errno);
  return path;
}

}  // namespace lockstep
