// SPDX-License-Identifier: Apache-2.0
#include "replay/trace/causal_tree.hpp"

#include <fmt/format.h>

#include <nlohmann/json.hpp>
#include <ranges>

#include "replay/record_printer.hpp"

namespace lockstep {

std::string CausalTree::text(std::size_t max_changes) const {
  constexpr int max_indented_depth = 8;  // Deeper in the tree, an only child is drawn directly below its parent.
  struct Node {
    std::size_t index;
    int depth;
    std::string heading_prefix, prefix;
  };
  std::vector<std::vector<std::size_t>> children(invocations.size());
  for (std::size_t i = 1; i < invocations.size(); ++i) children[invocations[i].parent].push_back(i);
  std::string result = root().cause_text() + (root().parent ? ", set by " + root().parent->text() : "") + '\n';
  for (std::vector<Node> stack{{0, 0, "", ""}}; !stack.empty();) {
    const Node node = std::move(stack.back());
    stack.pop_back();
    const InvocationRecord& record = invocations[node.index].record;
    const bool is_later = record.id.batch != invocations[invocations[node.index].parent].record.id.batch;
    result += node.heading_prefix + record.heading() + (is_later ? " at " + time_text(record.time_ns) : "") + '\n';
    const std::vector<std::size_t>& below = children[node.index];
    for (const std::string& line : record.lines(max_changes))
      result += node.prefix + (below.empty() ? "  " : "│ ") + line + '\n';
    for (const std::size_t child : std::views::reverse(below)) {
      const bool is_last = child == below.back();
      if (below.size() == 1 && node.depth >= max_indented_depth) {
        stack.push_back({child, node.depth, node.prefix, node.prefix});
      } else {
        stack.push_back(
            {child, node.depth + 1, node.prefix + (is_last ? "└─ " : "├─ "), node.prefix + (is_last ? "   " : "│  ")});
      }
    }
  }
  if (is_truncated)
    return result + fmt::format("only the first {} are shown; raise --max-invocations\n",
                                pluralize(invocations.size(), "invocation"));
  return pending == 0 ? result
                      : result + fmt::format("the journal ends with {} pending\n", pluralize(pending, "message"));
}

void to_json(nlohmann::json& out, const CausalTree& tree) {
  out = {{"pending", tree.pending}, {"truncated", tree.is_truncated}};
  for (const TracedInvocation& invocation : tree.invocations) out["invocations"].push_back(invocation.record);
}

}  // namespace lockstep
