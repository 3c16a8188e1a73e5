// SPDX-License-Identifier: Apache-2.0
#include "tools/dev/running_dev.hpp"

#include <sys/stat.h>
#include <unistd.h>

#include <algorithm>
#include <filesystem>
#include <fstream>
#include <string_view>

#include "base/text.hpp"

namespace lockstep {
namespace {

bool is_own_process(const std::filesystem::path& entry) {
  struct stat about{};
  return parse_decimal<pid_t>(entry.filename().string()) && ::stat(entry.c_str(), &about) == 0 &&
         about.st_uid == ::geteuid();
}

std::vector<std::string> command_line_of(const std::filesystem::path& process) {
  std::ifstream file(process / "cmdline");
  std::vector<std::string> words;
  for (std::string word; std::getline(file, word, '\0');) words.push_back(word);
  return words;
}

/// Returns the rest of the first word that starts with `prefix`, or "".
std::string value_after(std::string_view prefix, const std::vector<std::string>& words) {
  const auto found = std::ranges::find_if(words, [&](const std::string& word) { return word.starts_with(prefix); });
  return found == words.end() ? "" : found->substr(prefix.size());
}

}  // namespace

std::map<std::string, std::vector<std::string>> find_dev_clusters() {
  std::map<std::string, std::vector<std::string>> clusters;
  std::error_code error;
  for (const auto& entry : std::filesystem::directory_iterator("/proc", error)) {
    if (!is_own_process(entry.path())) continue;
    const std::vector<std::string> words = command_line_of(entry.path());
    const std::string admin = value_after("--admin=", words);
    if (admin.empty() || words.size() < 2 || words[1] != "serve") continue;

    // See DevCluster::start_node(). The path may be relative to the node's working directory.
    const std::filesystem::path config = entry.path() / "cwd" / value_after("--config=", words);
    const std::filesystem::path directory = std::filesystem::canonical(config, error).parent_path();
    if (error || !std::filesystem::exists(directory / "dev.json", error)) continue;

    // A node's child process during an upgrade has the same arguments.
    std::vector<std::string>& admins = clusters[directory];
    if (std::ranges::count(admins, admin) == 0) admins.push_back(admin);
  }
  return clusters;
}

}  // namespace lockstep
