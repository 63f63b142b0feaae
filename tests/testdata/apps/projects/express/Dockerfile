FROM node:lts
WORKDIR /app
# In place of `npm install`, since the builder has no network.
RUN cp -r /usr/local/lib/node_modules .
COPY server.js .
EXPOSE 3000
CMD ["node", "server.js"]
