//! Attaches consumers to routes lazily, so that changing a consumer does not recompile any route.
//!
//! Consumers are the configured API clients, which authentication plugins look up through a
//! request's [`RouteInfo`]. A route is compiled without them. Its first request after a change
//! creates a copy of the `RouteInfo` with the new consumers, and later requests share that copy.

use arc_swap::ArcSwapOption;
use dgate_core::consumer::Consumers;
use dgate_core::exchange::RouteInfo;
use parking_lot::Mutex;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Weak};

/// A route's cached [`RouteInfo`] for the newest consumer version that it has used, with that
/// version's number.
pub(super) type RouteInfoCache = ArcSwapOption<(u64, Arc<RouteInfo>)>;

/// An immutable version of a namespace's consumers.
pub(super) struct ConsumerVersion {
    /// Later versions have higher numbers.
    number: u64,
    /// `None` after the last consumer was deleted.
    pub(super) all: Option<Arc<Consumers>>,
    /// The route caches that refer to this version. They are cleared on drop, so that idle routes
    /// do not keep an old index alive.
    route_caches: Mutex<Vec<Weak<RouteInfoCache>>>,
}

impl ConsumerVersion {
    pub(super) fn new(all: Option<Consumers>) -> Arc<Self> {
        static NEXT: AtomicU64 = AtomicU64::new(0);
        Arc::new(Self {
            number: NEXT.fetch_add(1, Relaxed),
            all: all.map(Arc::new),
            route_caches: Mutex::default(),
        })
    }

    /// Returns a copy of `info` with these consumers, cached in `info_cache`.
    pub(super) fn attach_to(
        &self,
        info: &RouteInfo,
        info_cache: &Arc<RouteInfoCache>,
    ) -> Arc<RouteInfo> {
        match info_cache.load().as_deref() {
            Some((number, copy)) if *number == self.number => copy.clone(),
            _ => self.copy(info, info_cache),
        }
    }

    /// Creates the copy and caches it, unless the cache already holds this version or a newer one.
    #[cold]
    fn copy(&self, info: &RouteInfo, info_cache: &Arc<RouteInfoCache>) -> Arc<RouteInfo> {
        let copy = Arc::new(info.with_consumers(self.all.clone()));
        let new_entry = Some(Arc::new((self.number, copy.clone())));
        let is_current = |cached: &(u64, _)| cached.0 >= self.number;
        let before = info_cache.rcu(|cached| {
            if cached.as_deref().is_some_and(is_current) {
                cached.clone()
            } else {
                new_entry.clone()
            }
        });
        match before.as_deref() {
            // Another request cached a copy first. Use that one, because each copy can lazily
            // create its own response cache scope, and requests must share a single scope.
            Some((number, first)) if *number == self.number => return first.clone(),
            Some(newer) if is_current(newer) => {}
            _ => self.register(info_cache),
        }
        copy
    }

    fn register(&self, info_cache: &Arc<RouteInfoCache>) {
        let mut route_caches = self.route_caches.lock();
        // Prune deleted routes only when the vector is full, and then double the capacity, so that
        // the cost per insertion stays constant on average.
        if route_caches.len() == route_caches.capacity() {
            route_caches.retain(|cache| cache.strong_count() > 0);
            let remaining = route_caches.len();
            route_caches.reserve(remaining);
        }
        route_caches.push(Arc::downgrade(info_cache));
    }
}

impl Drop for ConsumerVersion {
    fn drop(&mut self) {
        for info_cache in self.route_caches.get_mut().iter().filter_map(Weak::upgrade) {
            let cached = info_cache.load_full();
            if cached
                .as_deref()
                .is_some_and(|cached| cached.0 == self.number)
            {
                info_cache.compare_and_swap(&cached, None);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn versions() -> [Arc<ConsumerVersion>; 2] {
        [(); 2].map(|()| ConsumerVersion::new(Some(Consumers::default())))
    }

    #[test]
    fn a_route_keeps_a_copy_as_long_as_its_version_exists() {
        let [old, new] = versions();
        let info = RouteInfo::default();
        let idle = Arc::default();
        let busy = Arc::default();
        let index = Arc::downgrade(old.all.as_ref().unwrap());
        let first = Arc::downgrade(&old.attach_to(&info, &idle));
        assert_eq!(first.as_ptr(), Arc::as_ptr(&old.attach_to(&info, &idle)));
        old.attach_to(&info, &busy);
        let copy = new.attach_to(&info, &busy);
        drop(old);
        assert_eq!(index.strong_count(), 0);
        assert!(Arc::ptr_eq(&copy, &new.attach_to(&info, &busy)));
    }

    #[test]
    fn each_version_gets_its_consumers_and_the_newer_one_keeps_its_copy() {
        let [old, new] = versions();
        let info = RouteInfo::default();
        let info_cache = Arc::default();
        let copy = new.attach_to(&info, &info_cache);
        for version in [&old, &new, &old] {
            let attached = version.attach_to(&info, &info_cache).consumers.clone();
            assert!(Arc::ptr_eq(
                &attached.unwrap(),
                version.all.as_ref().unwrap()
            ));
        }
        assert!(Arc::ptr_eq(&copy, &new.attach_to(&info, &info_cache)));
    }

    #[test]
    fn a_version_forgets_deleted_routes() {
        let version = ConsumerVersion::new(None);
        for _ in 0..1000 {
            version.attach_to(&RouteInfo::default(), &Arc::default());
        }
        assert!(version.route_caches.lock().len() < 10);
    }
}
