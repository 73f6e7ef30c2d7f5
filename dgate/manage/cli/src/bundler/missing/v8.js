// The implemented members of the stub for Node's `v8`, which describe the memory of the module's engine.

members.startupSnapshot = { isBuildingSnapshot: () => false };
members.getHeapSpaceStatistics = () => [];
members.getHeapStatistics = () => ({
  total_heap_size: process.memoryUsage.rss(),
  used_heap_size: process.memoryUsage.rss(),
  total_available_size: process.availableMemory(),
  heap_size_limit: process.constrainedMemory(),
});
